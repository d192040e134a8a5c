/**
 * Which of an operator's drops the pods skip, on a real kernel. For each generated table, the kernel forwards the same packets
 * under that table, under copies without the drops that the manual lets pods or members skip, and with the agent's rules added.
 */
import { afterAll, expect, test } from 'vitest';
import {
  type FilterWanted,
  forwardChainRules,
  podChain,
  repair,
} from '../../../../src/dataplane/firewall/rules/iptables/iptables-filter.ts';
import { cidrBase, toCidr } from '../../../../src/lib/net/cidr.ts';
import { FAMILIES, type Family, toIp } from '../../../../src/lib/net/ip.ts';
import {
  type ChainTable,
  IPTABLES,
  NO_CHAINS,
  parseTables,
  transaction,
} from '../../../../src/linux/firewall/iptables/iptables-text.ts';
import { runTool } from '../../../support/lab/lab-firewall.ts';
import { useLab } from '../../../support/lab/use-lab.ts';
import { firewallFamily } from '../../../support/samples/firewall-config.ts';
import { SEED } from '../../../support/seed.ts';
import { ADDRESSES } from './addresses.ts';
import { CONNECTIONS, type Connection, END_MARKER_RULE, ForwardingNode } from './forwarding-node.ts';
import { OperatorRules, type Sender } from './operator-rules.ts';

const TABLES = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 1_000 : 8;
const TIMEOUT_MS = 60_000 + TABLES * 1_000;

let node: ForwardingNode;

useLab(async (lab) => {
  node = await ForwardingNode.create(lab);
});
afterAll(() => node?.close());

function wantedIn(family: Family): FilterWanted {
  const { network, subnet, member } = ADDRESSES[family];
  const range = toCidr(subnet);
  const config = firewallFamily({
    network: toCidr(network),
    subnet: range,
    base: cidrBase(range),
    memberIps: [toIp(member)],
  });
  const pods = [{ bridge: 'cni0', range }];
  return { rules: forwardChainRules(config, [], pods), pods: podChain(config, [], pods), routing: null };
}

async function readTable(family: Family): Promise<ChainTable> {
  return parseTables(await runTool(node.namespace, `${IPTABLES[family]}-save`)).get('filter') ?? NO_CHAINS;
}

/** The operator's table, without the drops that `sender` may skip. */
function linesOf({ rules }: OperatorRules, sender?: Sender): readonly string[] {
  const chains = new Set(
    rules.map(({ chain }) => chain).filter((chain) => !['INPUT', 'FORWARD'].includes(chain)),
  );
  const kept = rules.filter(({ skippedBy }) => sender === undefined || !skippedBy.includes(sender));
  return [
    ...[...chains].map((chain) => `-N ${chain}`),
    ...kept.map(({ chain, body }) => `-A ${chain} ${body}`),
  ];
}

async function forwardedUnder(family: Family, lines: readonly string[]): Promise<ReadonlySet<Connection>> {
  await runTool(
    node.namespace,
    `${IPTABLES[family]}-restore`,
    transaction('filter', [END_MARKER_RULE, ...lines]),
  );
  return await node.forwarded(family);
}

/** The ways in which the agent's rules contradict the manual. */
async function faultsUnder(operator: OperatorRules): Promise<readonly string[]> {
  const { family } = operator;
  const forPods = await forwardedUnder(family, linesOf(operator, 'pods'));
  const forMembers = await forwardedUnder(family, linesOf(operator, 'members'));
  const withoutAgent = await forwardedUnder(family, linesOf(operator));
  const permitted = { 'between-pods': forPods, 'from-member': forMembers, external: withoutAgent };

  const wanted = wantedIn(family);
  const changes = transaction('filter', repair(await readTable(family), wanted));
  await runTool(node.namespace, `${IPTABLES[family]}-restore --noflush`, changes);
  const withAgent = await node.forwarded(family);

  const faults = repair(await readTable(family), wanted).map((line) => `a second repair writes ${line}`);
  for (const connection of CONNECTIONS[family]) {
    const { name, kind } = connection;
    const mayPass = permitted[kind].has(connection);
    const isExact = kind === 'between-pods' && operator.isExactForPods;
    const mustPass = withoutAgent.has(connection) || (isExact && mayPass);
    if (withAgent.has(connection) && !mayPass) faults.push(`forbidden, but passes: ${name}`);
    if (!withAgent.has(connection) && mustPass) faults.push(`permitted, but dropped: ${name}`);
  }
  return faults;
}

test.each(FAMILIES)('the lab forwards every IPv%i packet, each as a new connection', async (family) => {
  expect((await forwardedUnder(family, [])).size).toBe(CONNECTIONS[family].length);
  expect((await forwardedUnder(family, ['-A FORWARD -m conntrack --ctstate NEW -j DROP'])).size).toBe(0);
});

test(`pods and members skip only the drops that the manual names, in ${TABLES} generated tables`, {
  timeout: TIMEOUT_MS,
}, async () => {
  const failures: string[] = [];
  for (let seed = SEED; seed < SEED + TABLES; seed++) {
    const operator = new OperatorRules(seed);
    const [fault] = await faultsUnder(operator);
    if (fault !== undefined)
      failures.push([`TSFLANNEL_TEST_SEED=${seed}: ${fault}`, ...linesOf(operator)].join('\n'));
  }
  expect(failures).toEqual([]);
});
