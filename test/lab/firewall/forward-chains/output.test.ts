/**
 * The verdict of `status` on a foreign output chain agrees with real packets. Such a chain meets the probes and the
 * tunnel's outer packets, but no packet of a container. The examined host has one peer on its L2 and one behind VXLAN.
 */
import { expect, test } from 'vitest';
import { Random } from '../../../../raft/sim/random.ts';
import { passes, readOnce } from '../../../support/eventually.ts';
import type { Agent } from '../../../support/lab/agent.ts';
import {
  containers,
  directPaths,
  fourHosts,
  type Named,
  startCluster,
} from '../../../support/lab/cluster.ts';
import type { Container } from '../../../support/lab/lab.ts';
import { ping } from '../../../support/lab/probes.ts';
import { isBlocked, listen } from '../../../support/lab/sockets.ts';
import { useLab } from '../../../support/lab/use-lab.ts';
import { SEED } from '../../../support/seed.ts';
import { flushConntrack } from '../verdicts/conntrack.ts';

const CHAINS = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 40 : 3;
const ADVISORY = 'host-firewall-limits-output';
const PEERS = ['b', 'd'];

interface OutputChain {
  readonly policy: 'accept' | 'drop';
  readonly rules: readonly string[];
}

const UPDATES = 'ip daddr @updates accept';
const MARKED = 'meta mark & 0x1 == 0x1 accept';
const OPEN_TUNNEL = ['ip daddr 10.99.0.0/16 accept', 'udp dport 8472 accept'];
const OTHER_RULES = [
  'ct state established,related accept',
  UPDATES,
  'meta skuid 42 accept',
  'ip daddr 192.0.2.7 accept',
  'ip protocol icmp accept',
  'udp dport 6473 accept',
  'ip daddr @containers accept',
  'ip daddr @containers drop',
  'ip daddr @updates drop',
  MARKED,
];

/** The chains on which a release was wrong, and their counterparts with a closed tunnel. */
const KNOWN: readonly OutputChain[] = [
  { policy: 'drop', rules: ['ip daddr 10.99.0.0/16 accept', UPDATES] },
  { policy: 'drop', rules: ['udp dport 8472 accept', 'meta skuid 42 accept'] },
  { policy: 'drop', rules: [UPDATES] },
  { policy: 'accept', rules: ['udp dport 8472 accept', 'ip daddr @containers drop'] },
  { policy: 'drop', rules: ['udp dport 8472 accept', MARKED] },
];

let examined: Agent;
let box: Named<Container>;

useLab(async (lab) => {
  const hosts = await fourHosts(lab);
  const cluster = await startCluster([hosts.b, hosts.a, hosts.d], [], {}, undefined, ['--learner']);
  examined = cluster.agent('a');
  box = await containers(lab, cluster.agents);
  await Promise.all(PEERS.map((name) => listen(box(name))));
  await directPaths(cluster.agents);
});

test(`a host is healthy under an output chain exactly if its containers connect (seed ${SEED})`, {
  timeout: 120_000 + CHAINS * 30_000,
}, async () => {
  const random = new Random(SEED);
  const outcomes = new Set<string>();
  for (const chain of [...KNOWN, ...Array.from({ length: CHAINS }, () => generateChain(random))]) {
    await load(chain);
    await passes(`the verdict on ${JSON.stringify(chain)}`, async () => void outcomes.add(await examine()));
    await load({ policy: 'accept', rules: [] });
    await examined.shows({ peers: PEERS.map(() => ({ vxlan: { state: 'proven' } })), problems: [] });
  }
  expect(outcomes).toEqual(new Set(['open', 'unprobed', 'cut off']));
});

/** The tunnel's rule comes first, because a verdict needs rules that certainly pass its packets. */
function generateChain(random: Random): OutputChain {
  const tunnel = random.pick([...OPEN_TUNNEL, ...OPEN_TUNNEL, 'udp dport 8472 drop']) ?? '';
  const others = Array.from({ length: random.integer(1, 3) }, () => random.pick(OTHER_RULES) ?? '');
  return { policy: random.chance(0.75) ? 'drop' : 'accept', rules: [tunnel, ...others] };
}

/** Loads a chain that lets the agents talk. An earlier chain marks the packets to containers' addresses. */
async function load({ policy, rules }: OutputChain): Promise<void> {
  const basics = [
    'oif lo accept',
    'ip daddr 10.99.0.0/16 meta l4proto { tcp, udp } th dport 6473 accept',
    'tcp sport 6473 accept',
  ];
  await examined.host.run([
    'nft',
    `add table ip admin; delete table ip admin
    table ip admin {
      set updates { type ipv4_addr; elements = { 192.0.2.7 }; }
      set containers { type ipv4_addr; flags interval; elements = { 10.5.0.0/16 }; }
      chain marks { type filter hook output priority mangle; ip daddr 10.5.0.0/16 meta mark set 0x1; }
      chain output { type filter hook output priority 0; policy ${policy}; ${[...basics, ...rules].join('; ')}; }
    }`,
  ]);
  flushConntrack(examined.host);
}

/** Compares the host's reports with what its packets do now. */
async function examine(): Promise<'open' | 'unprobed' | 'cut off'> {
  const isHealthy = await examined.ask('wait', { target: 'healthy' }, 2_000).then(
    () => true,
    () => false,
  );
  const cutOff: string[] = [];
  for (const name of PEERS) if (await isBlocked(box('a'), box(name).address)) cutOff.push(name);
  const { problems } = await readOnce(examined.status());
  const down = problems.flatMap(({ code, peers = [] }) => (code === 'peer-down' ? peers : []));
  expect({ down: down.toSorted(), isHealthy }).toEqual({ down: cutOff, isHealthy: cutOff.length === 0 });
  if (cutOff.length > 0) return 'cut off';

  const isReported = problems.some(({ code, text }) => code === ADVISORY && text.includes('the probes'));
  if (isReported) expect(await ping(examined.host, box('d').address)).toMatchObject({ received: 0 });
  return isReported ? 'unprobed' : 'open';
}
