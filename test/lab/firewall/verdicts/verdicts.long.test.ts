/**
 * Every packet keeps the verdict that the oldest supported release gave it. Two equal hosts, one with that
 * release and one with this build, get the same containers, foreign rules and packets on a real kernel.
 * TSFLANNEL_TEST_SEED repeats a run's foreign rules.
 */
import { randomInt } from 'node:crypto';
import { afterAll, describe, expect, test } from 'vitest';
import { Random } from '../../../../raft/sim/random.ts';
import { cidrContains } from '../../../../src/lib/net/cidr.ts';
import { FAMILIES, type Family, type Ip } from '../../../../src/lib/net/ip.ts';
import { readOnce, until } from '../../../support/eventually.ts';
import { executable } from '../../../support/lab/agent.ts';
import { useLab } from '../../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../../support/releases/build.ts';
import { OLDEST_SUPPORTED } from '../../../support/releases/releases.ts';
import { DROP_BY_POLICY, describeStep, generateSteps, rawRule, type Step } from './foreign-rules.ts';
import {
  addressIn,
  HOST,
  JOBS,
  LATE,
  type Layout,
  NETWORKS,
  REMOTE,
  SUBNETS,
  UNLEASED,
  WEB,
} from './layout.ts';
import { DROPPED, type Verdicts } from './prober.ts';
import { type Probe, probesOf } from './probes.ts';
import { Side } from './side.ts';
import { OUTER_PROBES } from './tunnel.ts';

const SEED = Number(process.env['TSFLANNEL_TEST_SEED'] ?? randomInt(2 ** 30));
const TABLES = Number(process.env['TSFLANNEL_TEST_TABLES'] ?? 25);
const DIFFERENCES_SHOWN = 20;
const TIMEOUT_MS = 300_000;

const BUSY = {
  hasNamedNetworks: true,
  hasOtherDrops: true,
  hasOverlap: false,
  variant: 'nft',
  path: 'direct',
} as const;
const PLAIN = { ...BUSY, hasNamedNetworks: false } as const;
const LAYOUTS: readonly Layout[] = [
  { ...BUSY, name: 'docker0 and named networks', ownNetwork: 'bridge', turnsForwardingOn: 'docker' },
  {
    ...PLAIN,
    name: 'docker0 and an overlapping network',
    ownNetwork: 'bridge',
    turnsForwardingOn: 'agent',
    hasOverlap: true,
  },
  {
    ...PLAIN,
    name: 'docker0 with iptables-legacy',
    ownNetwork: 'bridge',
    turnsForwardingOn: 'docker',
    variant: 'legacy',
  },
  {
    ...PLAIN,
    name: 'only the network tsflannel',
    ownNetwork: 'tsflannel',
    turnsForwardingOn: 'docker',
    hasOtherDrops: false,
  },
  {
    ...BUSY,
    name: 'tsflannel and all other networks',
    ownNetwork: 'tsflannel',
    turnsForwardingOn: 'agent',
    hasOverlap: true,
  },
  {
    ...BUSY,
    name: 'docker0 and named networks through VXLAN',
    ownNetwork: 'bridge',
    turnsForwardingOn: 'agent',
    path: 'vxlan',
  },
  {
    ...PLAIN,
    name: 'tsflannel through VXLAN with iptables-legacy',
    ownNetwork: 'tsflannel',
    turnsForwardingOn: 'docker',
    variant: 'legacy',
    path: 'vxlan',
  },
];

const RESTART_JOBS: readonly Step[] = JOBS.map((restart) => ({ restart }));
const DROP_DATAGRAMS = '-p udp --dport 80 -j DROP';
/** Rules that stop the datagrams from `web` to `remote`, and that a misplaced bypass would skip. */
const OBSTACLES: Readonly<Record<string, readonly Step[]>> = {
  'an inserted drop': [rawRule('-I', () => DROP_DATAGRAMS)],
  'an appended drop': [rawRule('-A', () => DROP_DATAGRAMS)],
  "a drop between Docker's": [rawRule('-A', () => DROP_DATAGRAMS), ...RESTART_JOBS],
  "a drop that looks like Docker's": [
    rawRule('-A', (family) => `-d ${addressIn(REMOTE, family)} ! -i eth0 -j DROP`),
    ...RESTART_JOBS,
  ],
  'the policy DROP': [...DROP_BY_POLICY, ...RESTART_JOBS],
};

/** Forwards any sender's datagrams to `remote`, but to no local container. */
const FORWARD_TO_REMOTE: Step = {
  add: FAMILIES.map((family) => ({
    family,
    table: 'filter',
    action: '-A',
    chain: 'FORWARD',
    body: `-d ${addressIn(REMOTE, family)} -p udp --dport 80 -j ACCEPT`,
  })),
};

/** Makes the host a gateway, but translates no probe. */
const MASQUERADE_VPN: Step = {
  add: FAMILIES.map((family) => ({
    family,
    table: 'nat',
    action: '-A',
    chain: 'POSTROUTING',
    body: '-o wg0 -j MASQUERADE',
  })),
};

const DROP_OUTER = `${OUTER_PROBES} -j DROP`;
/** Rules that stop VXLAN's outer packets, and that a misplaced tunnel bypass would skip. */
const TUNNEL_OBSTACLES: Readonly<Record<string, readonly Step[]>> = {
  'an inserted drop': [rawRule('-I', () => DROP_OUTER), ...RESTART_JOBS],
  'an appended drop': [...RESTART_JOBS, rawRule('-A', () => DROP_OUTER)],
  "a drop between Docker's": [rawRule('-A', () => DROP_OUTER), ...RESTART_JOBS],
  "a drop that looks like Docker's": [
    rawRule('-A', (family) => `-d ${addressIn(HOST, family)} ! -i lo ${DROP_OUTER}`),
    ...RESTART_JOBS,
  ],
  'the policy DROP': [...DROP_BY_POLICY, ...RESTART_JOBS],
};

/** Verdicts without foreign rules. They show that the lab reaches each feature's rules. */
const LANDMARKS: Readonly<Record<string, RegExp>> = {
  'connection from web to remote': /^at peer .*, reply at container/,
  'connection from remote to web': /^at container .*, reply at peer/,
  'connection from member to web': /^at container .*, reply at peer/,
  'connection from external to host': /^at container .*, reply at external/,
  'datagram from external to host': /^at host/,
  'datagram from web to late': /^at container/,
  'datagram from external to web': /^dropped/,
  'datagram from external as remote to web': /^dropped/,
  'datagram from composed as web to remote': /^dropped/,
  'cluster query from web to external': /^dropped/,
  'other query from web to external': /^at external/,
  'DNS connection from web to external': /^at external/,
};
const TUNNEL_LANDMARKS: Readonly<Record<string, RegExp>> = {
  'connection from web to remote': /^at peer .* in VXLAN, reply at container/,
  'connection from remote to web': /^at container .*, reply at peer .* in VXLAN/,
  'datagram from external as remote in VXLAN to web': /^dropped/,
  'datagram from composed as remote in VXLAN to web': /^dropped/,
  'datagram from peer as unleased in VXLAN to web': /^dropped/,
  'datagram to port 8472 from external to composed': /^dropped/,
};
const NAMED_LANDMARKS: Readonly<Record<string, RegExp>> = {
  'connection from front to remote-front': /^at peer .*, reply at container/,
  'refused connection from remote-back to back': /^at container .*, reply at peer/,
  'connection from front to near': /^at container .*, reply at container/,
  'connection from front to far': /^at peer .*, reply at container/,
  'refused connection from front to far': /^at peer .*, no reply/,
  'stray reset from front to remote-front': /^dropped/,
  'stray reset from back to remote-back': /^at peer/,
  'datagram from front to remote-back': /^dropped/,
  'datagram from peer as next-front to front': /^dropped/,
  'datagram from external as remote-front to front': /^dropped/,
  'datagram from back as front to remote-front': /^dropped/,
  'cluster query from front to external': /^dropped/,
};

const release = await unpackReleasedBuild(OLDEST_SUPPORTED);
afterAll(() => release[Symbol.asyncDispose]());

describe.each(LAYOUTS)(`$name, TSFLANNEL_TEST_SEED=${SEED}`, { timeout: TIMEOUT_MS }, (layout) => {
  const random = new Random(SEED + LAYOUTS.indexOf(layout));
  const sides: Side[] = [];
  let released: Side;
  let built: Side;
  let probes: readonly Probe[];
  /** The steps since the foreign rules were last removed. */
  let history: readonly Step[] = [];

  afterAll(() => onBoth((side) => side[Symbol.asyncDispose]()));
  useLab(async (lab) => {
    released = await Side.create(lab, 'old', layout, release.executable);
    built = await Side.create(lab, 'new', layout, executable());
    sides.push(released, built);
    await onBoth((side) => side.setUp());
    const services = await readOnce(released.services());
    expect(await readOnce(built.services())).toEqual(services);
    probes = probesOf(layout, services);
  });

  async function onBoth(act: (side: Side) => Promise<unknown>): Promise<void> {
    await Promise.all(sides.map(act));
  }

  async function take(steps: readonly Step[]): Promise<void> {
    history = [...history, ...steps];
    for (const step of steps) await onBoth((side) => side.take(step));
  }

  /** Replaces the foreign rules, and stops the jobs, while the agents run. */
  async function replaceRules(steps: readonly Step[]): Promise<void> {
    await onBoth((side) => side.removeForeignRules());
    await onBoth(({ docker }) => docker.stop(...JOBS.filter((job) => docker.isRunning(job))));
    history = [];
    await take(steps);
    await onBoth((side) => side.resync());
  }

  /** Expects equal verdicts for all probes that are not exempt, and resolves with those of the release. */
  async function compare(
    phase: string,
    isExempt: (probe: Probe) => boolean = () => false,
  ): Promise<Verdicts> {
    const before = await released.verdicts(probes);
    const now = await built.verdicts(probes);
    const differences = probes
      .filter((probe) => before.get(probe.name) !== now.get(probe.name) && !isExempt(probe))
      .map(({ name }) => `${name}: was ${before.get(name)}; is ${now.get(name)}`);
    if (differences.length === 0) return before;
    const report = [
      `${phase}: ${differences.length} of ${probes.length} verdicts differ`,
      ...differences.slice(0, DIFFERENCES_SHOWN),
      'Steps:',
      ...history.map(describeStep),
      'The table raw of this build:',
      ...(await built.rawTables()),
    ];
    throw new Error(report.join('\n'));
  }

  /** The classes of probes that were all delivered, or all dropped. */
  function oneSidedClasses(verdicts: Verdicts): readonly string[] {
    const classesOf = (isDropped: boolean): ReadonlySet<string> =>
      new Set(
        probes
          .filter(({ name }) => (verdicts.get(name) === DROPPED) === isDropped)
          .map((probe) => probe.class),
      );
    const [dropped, delivered] = [classesOf(true), classesOf(false)];
    return [...new Set([...dropped, ...delivered])].filter((one) => dropped.has(one) !== delivered.has(one));
  }

  /**
   * Sends a datagram from `web` to `remote` and its reply, and counts the packets with this match that get as far as the first
   * job's drop. No agent may see the counter.
   */
  async function packetsAtDrops(
    side: Side,
    match = '-p udp -m multiport --ports 80',
  ): Promise<readonly number[]> {
    const counts: number[] = [];
    for (const family of FAMILIES) {
      const rules = async (): Promise<readonly string[]> =>
        (await side.docker.saved('raw', family)).filter((line) => line.includes(' -A PREROUTING '));
      const change = (line: string): Promise<void> =>
        side.docker.change((one) => (one === family ? { raw: [line] } : {}));
      const job = JOBS[0] && addressIn(JOBS[0], family);
      const index = (await rules()).findIndex((rule) => rule.includes(` -d ${job}/`));
      await change(`-I PREROUTING ${index + 1} ${match}`);
      await side.verdicts(probes.filter(({ name }) => name === datagramToRemote(family)));
      counts.push(Number(/^\[(\d+):/.exec((await rules())[index] ?? '')?.[1]));
      await change(`-D PREROUTING ${index + 1}`);
    }
    return counts;
  }

  /** Appends a drop of datagrams while no agent runs. Only those of which `mayDiffer` holds may get another verdict meanwhile. */
  async function appendWithoutAgent(mayDiffer: (probe: Probe) => boolean): Promise<void> {
    await onBoth(({ agent }) => agent.stop());
    await take([rawRule('-A', () => DROP_DATAGRAMS)]);
    await compare('without an agent', (probe) => probe.kind.name === 'datagram' && mayDiffer(probe));
    await onBoth((side) => side.startAgent());
    const verdicts = await compare('with the agent back');
    expect(verdicts.get(datagramToRemote(4))).toBe(DROPPED);
  }

  test('without foreign rules', async () => {
    const verdicts = await compare('at the start');
    expect(oneSidedClasses(verdicts)).toEqual([]);
    const expectLandmarks = (family: Family, landmarks: Readonly<Record<string, RegExp>>): void => {
      for (const [name, verdict] of Object.entries(landmarks))
        expect.soft(verdicts.get(`IPv${family} ${name}`), `IPv${family} ${name}`).toMatch(verdict);
    };
    for (const family of FAMILIES) expectLandmarks(family, LANDMARKS);
    if (layout.path === 'vxlan') for (const family of FAMILIES) expectLandmarks(family, TUNNEL_LANDMARKS);
    if (layout.hasNamedNetworks) expectLandmarks(4, NAMED_LANDMARKS);
  });

  test('a private bridge reaches no remote container', async () => {
    const opening = probes.filter(({ name }) => / (datagram|connection) from composed to remote$/.test(name));
    expect(opening.every(leavesPrivateBridge)).toBe(true);
    expect(new Set((await built.verdicts(opening)).values())).toEqual(new Set([DROPPED]));
  });

  test('the agent answers the queries that it takes', async () => {
    const queries = probes.filter(({ name }) => name.endsWith('cluster query from web to external'));
    await until('the responses', async () => {
      await built.verdicts(queries);
      return WEB.addresses.every((address) => built.prober.answered.has(address));
    });
  });

  test('the agent has a chain in raw only if that table has other rules', async () => {
    const hasChain = (await built.rawTables()).some((line) => line.includes('TSFLANNEL-RAW'));
    expect(hasChain).toBe(layout.hasOtherDrops);
  });

  if (!layout.hasOtherDrops)
    test('the first rule in raw spares inbound packets once the agent is back', async () => {
      await appendWithoutAgent(({ from, to }) => isOwn(to) && !isOwn(from));
      await replaceRules([]);
    });

  test('containers that start and stop, and appended rules, cause no repair', async () => {
    const repairs = await built.repairs();
    const logged = built.agent.program.stderr.length;
    for (let port = 7_000; port < 7_012; port++) {
      const steps = [rawRule('-A', () => `-p udp --dport ${port} -j DROP`), ...RESTART_JOBS.slice(0, 2)];
      for (const step of port === 7_000 ? [...RESTART_JOBS, ...steps] : steps) {
        await take([step]);
        await built.resync();
      }
    }
    await replaceRules([]);
    expect(await built.repairs()).toBe(repairs);
    const { problems } = await readOnce(built.agent.status());
    expect(problems.map(({ code }) => code)).not.toContain('firewall-contested');
    expect(built.agent.program.stderr.slice(logged)).not.toMatch(/repair|contested/i);
    await compare('after the containers have stopped');
  });

  test.each(Object.entries(OBSTACLES))('%s holds for packets to other hosts', async (name, steps) => {
    await replaceRules(steps);
    const verdicts = await compare(name);
    expect(FAMILIES.map((family) => verdicts.get(datagramToRemote(family)))).toEqual([DROPPED, DROPPED]);
  });

  test(`under ${TABLES} generated sets of foreign rules`, {
    timeout: TIMEOUT_MS + TABLES * 30_000,
  }, async () => {
    const outcomes = new Set<string>();
    for (let table = 1; table <= TABLES; table++) {
      await replaceRules(generateSteps(random.fork(), layout));
      outcomes.add([...(await compare(`set ${table}`)).values()].join());
    }
    expect(outcomes.size).toBeGreaterThan(TABLES / 5);
  });

  test.each([
    ['no foreign rule', []],
    ['a foreign rule', [rawRule('-A', () => '-p udp --dport 7000 -j DROP')]],
  ])("with %s, packets between hosts skip Docker's drops unless a network overlaps", async (_, steps) => {
    await replaceRules([...steps, ...RESTART_JOBS]);
    await onBoth(({ agent }) => agent.stop());
    expect(await packetsAtDrops(built)).toEqual(layout.hasOverlap ? [1, 1] : [0, 0]);
    if (layout.path === 'vxlan') expect(await packetsAtDrops(built, OUTER_PROBES)).toEqual([0, 0]);
    await onBoth((side) => side.startAgent());
  });

  test('a rule that is appended without an agent holds once the agent is back', async () => {
    await replaceRules([]);
    await appendWithoutAgent(({ to }) => !layout.hasOverlap && isOnOtherHost(to));
  });

  if (layout.turnsForwardingOn === 'docker')
    test('only a host with source NAT drops the clients that it would forward to other hosts', async () => {
      await replaceRules([FORWARD_TO_REMOTE]);
      const asRouter = await compare('as a router');
      // Even a router drops these, such as a named network's datagram in the name of a member.
      const fromBridges = probes.filter(
        (probe) => probe.kind.name === 'datagram' && leavesPrivateBridge(probe),
      );
      expect(new Set((await built.verdicts(fromBridges)).values())).toEqual(new Set([DROPPED]));

      await replaceRules([FORWARD_TO_REMOTE, MASQUERADE_VPN]);
      const asGateway = await compare('as a gateway');
      for (const name of FAMILIES.map((family) => `IPv${family} datagram from external to remote`))
        expect([asRouter.get(name), asGateway.get(name)]).toEqual([
          expect.stringMatching(/^at peer/),
          DROPPED,
        ]);
    });

  if (layout.path === 'vxlan') {
    test.each(Object.entries(TUNNEL_OBSTACLES))('%s holds for outer packets', async (name, steps) => {
      await replaceRules(steps);
      expect(fromRemote(await compare(name))).toEqual([DROPPED, DROPPED]);
    });

    test('a drop of outer packets that is appended without an agent holds once the agent is back', async () => {
      await replaceRules(RESTART_JOBS);
      await onBoth(({ agent }) => agent.stop());
      await take([rawRule('-A', () => DROP_OUTER)]);
      // This is the exception that the manual states.
      expect(fromRemote(await built.verdicts(probes))).not.toContain(DROPPED);

      await onBoth((side) => side.startAgent());
      expect(fromRemote(await compare('with the agent back'))).toEqual([DROPPED, DROPPED]);
    });
  }

  describe.each(['no', 'generated'])('with %s foreign rules', (rules) => {
    const stepsOf = (): readonly Step[] =>
      rules === 'no' ? [] : [...generateSteps(random.fork(), layout), ...RESTART_JOBS];

    /** Generated rules may rightly drop a whole class. */
    async function compareAllClasses(phase: string): Promise<void> {
      const verdicts = await compare(phase);
      if (rules === 'no') expect(oneSidedClasses(verdicts)).toEqual([]);
    }

    test('a container starts while the agent is stopped', async () => {
      await replaceRules(stepsOf());
      await onBoth(({ agent }) => agent.stop());
      await take([{ restart: LATE }, ...RESTART_JOBS]);
      await compareAllClasses('without an agent');
    });

    test("the agent's nftables tables are deleted", async () => {
      await onBoth((side) => side.deleteOwnTables());
      await compare('without the tables');
    });

    test('nftables is flushed, and Docker and the agent start again', async () => {
      await onBoth((side) => side.flushRuleset());
      await compare('after the flush');
      if (layout.variant === 'nft') await onBoth(({ docker }) => docker.writeRules());
      await compare("with only Docker's rules");
      await onBoth((side) => side.startAgent());
      await compareAllClasses('with the agent back');
    });

    test('down leaves no bypass, and no way out for packets to remote containers', async () => {
      await replaceRules(stepsOf());
      await onBoth(({ agent }) => agent.json(['down']));
      await compare('after down', departs);
      expect(new Set((await built.verdicts(probes.filter(departs))).values())).toEqual(new Set([DROPPED]));
      expect(await built.rawTables()).toEqual(await released.rawTables());
      await onBoth((side) => side.startAgent());
    });

    test('a downgrade and an upgrade keep the verdicts', async () => {
      await replaceRules(stepsOf());
      await restartWith(release.executable);
      await compareAllClasses('after the downgrade');
      expect(await built.rawTables()).toEqual(await released.rawTables());
      await restartWith(executable());
      await compareAllClasses('after the upgrade');
    });
  });

  async function restartWith(path: string): Promise<void> {
    await onBoth(({ agent }) => agent.stop());
    built.agent.executable = path;
    await onBoth((side) => side.startAgent());
  }
});

function datagramToRemote(family: Family): string {
  return `IPv${family} datagram from web to remote`;
}

/** The verdicts of the datagrams from `remote` to `web`, in both families. */
function fromRemote(verdicts: Verdicts): readonly (string | undefined)[] {
  return FAMILIES.map((family) => verdicts.get(`IPv${family} datagram from remote to web`));
}

/**
 * Whether the probe is for another host's container on the shared network, has a source outside the cluster's networks,
 * and comes through the bridge of another network.
 */
function leavesPrivateBridge({ link, from, to }: Probe): boolean {
  const isFromOutside = !NETWORKS.some((network) => cidrContains(network, from));
  return (
    ['composed', 'overlapping', 'front', 'back'].includes(link) &&
    isFromOutside &&
    REMOTE.addresses.includes(to)
  );
}

/** Whether a local container sends the probe to a part of the shared network that is not on this host. */
function departs({ link, to }: Probe): boolean {
  const isRemote = [REMOTE, UNLEASED].some(({ addresses }) => addresses.includes(to));
  return isRemote && link !== 'peer' && link !== 'external';
}

function isOwn(address: Ip): boolean {
  return SUBNETS.own.some((subnet) => cidrContains(subnet, address));
}

function isOnOtherHost(address: Ip): boolean {
  return NETWORKS.some((network) => cidrContains(network, address)) && !isOwn(address);
}
