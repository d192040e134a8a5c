import { expect, test } from 'vitest';
import {
  missingRules,
  type SeenRules,
  seeRules,
} from '../../../../../src/dataplane/firewall/inspection/docker-rules.ts';
import type { FirewallEngine } from '../../../../../src/dataplane/firewall/rules/config.ts';
import {
  type KernelRules,
  NO_RULES,
} from '../../../../../src/dataplane/firewall/rules/foreign/kernel-rules.ts';
import { NO_CHAINS, parseTables } from '../../../../../src/linux/firewall/iptables/iptables-text.ts';

const FILTER = '*filter\n:FORWARD ACCEPT\n-A FORWARD -j DOCKER-USER\n-A FORWARD -j DOCKER-FORWARD\n';
const NAT = '*nat\n:PREROUTING ACCEPT\n-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER\n';

function kernel(saved: string): KernelRules {
  const table = (name: string) => parseTables(saved).get(name) ?? NO_CHAINS;
  const tables = {
    tool: 'iptables',
    filter: table('filter'),
    nat: table('nat'),
    raw: NO_CHAINS,
    stale: null,
  };
  return { ...NO_RULES, tables };
}

const WHOLE = kernel(FILTER + NAT);
/** A flushed table after our repair, which restores the jump to DOCKER-USER. */
const FLUSHED = kernel('*filter\n:FORWARD ACCEPT\n-A FORWARD -j DOCKER-USER\n');
const NFTABLES = {
  ...FLUSHED,
  docker: { bridges: [], acceptMark: null, dropsUnpublished: true, unprotected: [], directDrops: [] },
};

function docker(id: string, more: Partial<FirewallEngine> = {}): FirewallEngine {
  const networks = [{ id, name: 'bridge', subnets: [], options: {} }];
  return { version: '29.7.2', firewallBackend: 'iptables', networks, ...more };
}
const [FIRST, SECOND, STOPPED] = [docker('1'), docker('2'), docker('1', { isStopped: true })];
const WITH_NFTABLES = docker('2', { firewallBackend: 'nftables' });

type Step = readonly [engine: FirewallEngine | null, present: KernelRules, isReported: boolean];

test.each<readonly [string, readonly Step[]]>([
  [
    'a flush, until the rules are restored',
    [
      [FIRST, WHOLE, false],
      [FIRST, FLUSHED, true],
      [FIRST, WHOLE, false],
    ],
  ],
  [
    'a flush of the nat table alone',
    [
      [FIRST, WHOLE, false],
      [FIRST, kernel(FILTER), true],
    ],
  ],
  [
    'a flush while the agent restarts',
    [
      [FIRST, WHOLE, false],
      [null, FLUSHED, false],
      [FIRST, FLUSHED, true],
    ],
  ],
  [
    'a flush with the nftables backend',
    [
      [WITH_NFTABLES, NFTABLES, false],
      [WITH_NFTABLES, FLUSHED, true],
    ],
  ],
  [
    'nothing if a native nftables rule keeps iptables from listing the nat table',
    [
      [FIRST, WHOLE, false],
      [FIRST, { ...WHOLE, tables: { ...kernel(FILTER).tables, unreadable: ['nat'] } }, false],
    ],
  ],
  [
    'nothing while Docker restarts',
    [
      [FIRST, WHOLE, false],
      [STOPPED, FLUSHED, false],
      [SECOND, WHOLE, false],
    ],
  ],
  [
    'nothing after a restart with --iptables=false',
    [
      [FIRST, WHOLE, false],
      [SECOND, FLUSHED, false],
    ],
  ],
  [
    'nothing after a change to the nftables backend',
    [
      [FIRST, WHOLE, false],
      [WITH_NFTABLES, NFTABLES, false],
    ],
  ],
])("the check of Docker's rules reports %s", (_, steps) => {
  let seen: SeenRules | null = null;
  for (const [engine, present, isReported] of steps) {
    seen = seeRules(seen, engine, present);
    const codes = missingRules(seen, engine, present).map(({ code }) => code);
    expect(codes).toEqual(isReported ? ['docker-rules-missing'] : []);
  }
});
