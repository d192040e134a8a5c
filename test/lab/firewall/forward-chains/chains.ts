/** Generates forward chains as administrators write them, independent of the tool that loads them. Pure. */
import type { Random } from '../../../../raft/sim/random.ts';

export type Protocol = 'tcp' | 'udp' | 'icmp';
/** `direct` and `tunnelled` are the two peers' subnets, `container` is on the examined host, and `set` holds the network. */
export type Addresses = 'network' | 'local' | 'direct' | 'tunnelled' | 'container' | 'elsewhere' | 'set';
export type Tool = 'nft' | 'iptables' | 'iptables-mangle' | 'iptables-legacy';

export interface Rule {
  readonly state?: 'established,related' | 'new' | 'invalid';
  readonly in?: 'bridge' | 'uplink';
  readonly out?: 'bridge' | 'uplink';
  readonly src?: Addresses;
  readonly dst?: Addresses;
  readonly protocols?: readonly Protocol[];
  /** Ports and ranges such as `1-1023`, or the named set, which holds `PORTS_IN_SET`. */
  readonly ports?: readonly string[] | 'set';
  readonly portsAre?: 'source' | 'excepted';
  readonly isSyn?: true;
  /** A rate that the test's packets stay below. */
  readonly rate?: 'within' | 'over';
  readonly verdict: 'accept' | 'drop' | 'reject' | 'return';
}

export interface Chain {
  readonly tool: Tool;
  readonly policy: 'accept' | 'drop';
  readonly rules: readonly Rule[];
  /** Whether the rules stand in a chain of their own, to which the base chain jumps. */
  readonly isNested?: boolean;
}

/** At least one port of each range that the generated rules tell apart. */
export const PORTS: readonly number[] = [22, 53, 80, 443, 700, 8050, 20_000];
export const PORTS_IN_SET: readonly string[] = ['80', '443'];

const PORT_LISTS = [['22'], ['53'], ['80'], ['80', '443'], ['8000-8100'], ['1-1023'], ['1024-65535']];
const TOOLS: readonly Tool[] = ['nft', 'nft', 'nft', 'nft', 'iptables-mangle', 'iptables-legacy', 'iptables'];
const TCP_AND_UDP: readonly Protocol[] = ['tcp', 'udp'];

export const ESTABLISHED: Rule = { state: 'established,related', verdict: 'accept' };
export const PINGS: Rule = { protocols: ['icmp'], verdict: 'accept' };

export function generateChain(random: Random): Chain {
  const tool = oneOf(random, TOOLS);
  const isNested = random.chance(0.25);
  const opening: readonly Rule[] = [
    ...(random.chance(0.75) ? [ESTABLISHED] : []),
    ...(random.chance(0.2) ? [{ state: 'invalid', verdict: 'drop' } as const] : []),
    ...(random.chance(0.7) ? [pingRule(random)] : []),
  ];
  const body = Array.from({ length: random.integer(0, 3) }, () => generateRules(random)).flat();
  const ending = oneOf(random, ['policy', 'policy', 'policy', 'drop', 'reject', 'open'] as const);
  const last = ending === 'drop' || ending === 'reject' ? [{ verdict: ending }] : [];
  return {
    tool,
    isNested,
    policy: ending === 'policy' ? 'drop' : 'accept',
    rules: [...opening, ...body, ...last],
  };
}

function pingRule(random: Random): Rule {
  return oneOf<Rule>(random, [
    PINGS,
    PINGS,
    PINGS,
    { ...PINGS, rate: 'within' },
    { ...PINGS, verdict: 'drop' },
  ]);
}

/** One rule, or a rule and its mirror image for the other direction. */
function generateRules(random: Random): readonly Rule[] {
  const verdict = oneOf(random, [
    'accept',
    'accept',
    'accept',
    'accept',
    'drop',
    'reject',
    'return',
  ] as const);
  const rule: Rule = {
    ...(random.chance(0.6) && place(random, verdict)),
    ...(random.chance(0.65) && service(random)),
    ...(random.chance(0.15) && { state: 'new' }),
    ...(random.chance(0.1) && { rate: verdict === 'accept' ? 'within' : 'over' }),
    verdict,
  };
  const { src, dst, in: entry, out, ...rest } = rule;
  const mirror: Rule = {
    ...rest,
    ...(src && { dst: src }),
    ...(dst && { src: dst }),
    ...(entry && { out: entry }),
    ...(out && { in: out }),
    ...(Array.isArray(rule.ports) && random.chance(0.3) && { portsAre: 'source' }),
  };
  return random.chance(0.5) ? [rule, mirror] : [rule];
}

function place(random: Random, verdict: Rule['verdict']): Partial<Rule> {
  if (random.chance(0.25)) return { [oneOf(random, ['in', 'out'])]: oneOf(random, ['bridge', 'uplink']) };
  // A drop for the only container would say nothing about the host's other addresses.
  const single = verdict === 'accept' ? ['container'] : [];
  const addresses = [
    'network',
    'network',
    'set',
    'set',
    'local',
    'direct',
    'tunnelled',
    'elsewhere',
    ...single,
  ];
  return { [oneOf(random, ['src', 'dst'])]: oneOf(random, addresses) };
}

function service(random: Random): Partial<Rule> {
  const protocols = oneOf<readonly Protocol[]>(random, [['tcp'], ['udp'], TCP_AND_UDP]);
  return oneOf<Partial<Rule>>(random, [
    { protocols },
    { protocols: TCP_AND_UDP },
    { protocols: [...TCP_AND_UDP, 'icmp'] },
    { protocols, ports: oneOf(random, PORT_LISTS) },
    { protocols, ports: oneOf(random, PORT_LISTS) },
    { protocols, ports: oneOf(random, PORT_LISTS), portsAre: 'excepted' },
    { protocols, ports: 'set' },
    { protocols: ['tcp'], isSyn: true },
  ]);
}

/** Whether a rule has a condition that the agent does not evaluate, as docs/internals/firewall.md lists them. */
export function hasUnevaluatedCondition({ rules }: Chain): boolean {
  return rules.some(({ src, dst, ports, isSyn, rate }) => [src, dst, ports].includes('set') || isSyn || rate);
}

/** Those of `PORTS` that no rule names. If the rules name them all, all of them. */
export function unnamedPorts({ rules }: Chain): readonly number[] {
  const ranges = rules
    .flatMap(({ ports = [] }) => (ports === 'set' ? PORTS_IN_SET : ports))
    .map((range) => range.split('-').map(Number));
  const isNamed = (port: number): boolean =>
    ranges.some(([first = 0, last = first]) => first <= port && port <= last);
  return PORTS.every(isNamed) ? PORTS : PORTS.filter((port) => !isNamed(port));
}

function oneOf<T>(random: Random, items: readonly T[]): T {
  return random.pick(items) as T;
}
