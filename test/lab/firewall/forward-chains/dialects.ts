/** Writes a generated chain as a shell script for nft or iptables, and the script that removes it. Pure. */
import type { Family } from '../../../../src/lib/net/ip.ts';
import { type Addresses, type Chain, PORTS_IN_SET, type Protocol, type Rule } from './chains.ts';

/** The examined host's addresses in one family. */
export interface Site {
  readonly family: Family;
  readonly addresses: Readonly<Record<Exclude<Addresses, 'set'>, string>>;
}

export interface Scripts {
  readonly load: string;
  readonly remove: string;
}

const INTERFACES = { bridge: 'docker0', uplink: 'eth0' };
const RATE = '10000/second';

export function scriptsOf(chain: Chain, site: Site): Scripts {
  return chain.tool === 'nft' ? nftScripts(chain, site) : iptablesScripts(chain, site);
}

/** Creates the sets to which the rules of iptables refer. */
export function ipsetScript({ family, addresses }: Site): string {
  return [
    `ipset create trusted${family} hash:net family ${family === 4 ? 'inet' : 'inet6'}`,
    `ipset add trusted${family} ${addresses.network}`,
    `ipset create ports${family} bitmap:port range 1-1023`,
    ...PORTS_IN_SET.map((port) => `ipset add ports${family} ${port}`),
  ].join('\n');
}

function nftScripts({ policy, rules, isNested }: Chain, site: Site): Scripts {
  const table = `table ${site.family === 4 ? 'ip' : 'ip6'} admin`;
  const lines = rules.map((rule) => nftRule(rule, site));
  const text = [
    `${table} {`,
    `set trusted { type ipv${site.family}_addr; flags interval; elements = { ${site.addresses.network} }; }`,
    `set ports { type inet_service; elements = { ${PORTS_IN_SET.join(', ')} }; }`,
    ...(isNested ? ['chain inner {', ...lines, '}'] : []),
    `chain forward { type filter hook forward priority 0; policy ${policy};`,
    ...(isNested ? ['jump inner'] : lines),
    '}',
    '}',
  ];
  return { load: `nft -f - <<'END'\n${text.join('\n')}\nEND`, remove: `nft delete ${table}` };
}

function nftRule(rule: Rule, { family, addresses }: Site): string {
  const { state, src, dst, protocols, ports, portsAre, rate } = rule;
  const ip = family === 4 ? 'ip' : 'ip6';
  const address = (name: Addresses): string => (name === 'set' ? '@trusted' : addresses[name]);
  const names = protocols?.map((protocol) => protocolName(protocol, family));
  const portKey = `${names?.length === 1 ? names[0] : 'th'} ${portsAre === 'source' ? 'sport' : 'dport'}`;
  const portList = ports === 'set' ? '@ports' : `{ ${ports?.join(', ')} }`;
  return words([
    state && `ct state ${state}`,
    rule.in && `iifname ${INTERFACES[rule.in]}`,
    rule.out && `oifname ${INTERFACES[rule.out]}`,
    src && `${ip} saddr ${address(src)}`,
    dst && `${ip} daddr ${address(dst)}`,
    names && `meta l4proto { ${names.join(', ')} }`,
    ports && `${portKey}${portsAre === 'excepted' ? ' !=' : ''} ${portList}`,
    rule.isSyn && 'tcp flags & (fin|syn|rst|ack) == syn',
    rate && `limit rate ${rate === 'over' ? 'over ' : ''}${RATE} burst 1000 packets`,
    rule.verdict,
  ]);
}

function iptablesScripts({ tool, policy, rules, isNested }: Chain, site: Site): Scripts {
  const table = tool === 'iptables-mangle' ? 'mangle' : 'filter';
  const program = `${site.family === 4 ? 'iptables' : 'ip6tables'}${tool === 'iptables-legacy' ? '-legacy' : ''}`;
  const restore = (lines: readonly string[]): string =>
    `${program}-restore --wait --noflush <<'END'\n*${table}\n${lines.join('\n')}\nCOMMIT\nEND`;

  // The table mangle has no target REJECT.
  const usable = rules.map(
    (rule): Rule => (table === 'mangle' && rule.verdict === 'reject' ? { ...rule, verdict: 'drop' } : rule),
  );
  const bodies = usable.flatMap((rule) =>
    (rule.protocols ?? [undefined]).map((protocol) => iptablesRule(rule, protocol, site)),
  );
  const forward = isNested ? ['-j INNER'] : bodies;
  // Keep the agent's jump last. The agent would move it there itself, and report hundreds of such repairs as an error.
  const routingJump = tool === 'iptables' ? ['-j TSFLANNEL-ROUTING'] : [];
  return {
    load: restore([
      ...(isNested ? ['-N INNER', ...bodies.map((body) => `-A INNER ${body}`)] : []),
      ...routingJump.map((body) => `-D FORWARD ${body}`),
      ...[...forward, ...routingJump].map((body) => `-A FORWARD ${body}`),
      `-P FORWARD ${policy.toUpperCase()}`,
    ]),
    remove: restore([
      '-P FORWARD ACCEPT',
      ...forward.map((body) => `-D FORWARD ${body}`),
      ...(isNested ? ['-F INNER', '-X INNER'] : []),
    ]),
  };
}

function iptablesRule(rule: Rule, protocol: Protocol | undefined, { family, addresses }: Site): string {
  const { state, src, dst, ports, portsAre, rate } = rule;
  const address = (name: Addresses, side: string): string =>
    name === 'set' ? `-m set --match-set trusted${family} ${side}` : `--${side} ${addresses[name]}`;
  const portOption = `${portsAre === 'excepted' ? '! ' : ''}--${portsAre === 'source' ? 's' : 'd'}ports`;
  return words([
    rule.in && `-i ${INTERFACES[rule.in]}`,
    rule.out && `-o ${INTERFACES[rule.out]}`,
    protocol && `-p ${protocolName(protocol, family)}`,
    rule.isSyn && '--syn',
    src && address(src, 'src'),
    dst && address(dst, 'dst'),
    state && `-m conntrack --ctstate ${state.toUpperCase()}`,
    ports === 'set' && `-m set --match-set ports${family} dst`,
    Array.isArray(ports) && `-m multiport ${portOption} ${ports.join(',').replaceAll('-', ':')}`,
    rate === 'within' && `-m limit --limit ${RATE} --limit-burst 1000`,
    rate === 'over' && `-m hashlimit --hashlimit-above ${RATE} --hashlimit-burst 1000 --hashlimit-name flood`,
    `-j ${rule.verdict.toUpperCase()}`,
  ]);
}

function protocolName(protocol: Protocol, family: Family): string {
  return protocol === 'icmp' && family === 6 ? 'ipv6-icmp' : protocol;
}

function words(parts: readonly (string | false | undefined)[]): string {
  return parts.filter(Boolean).join(' ');
}
