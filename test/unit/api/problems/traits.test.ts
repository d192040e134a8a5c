/** The traits of a problem, as this version sends them and as they are read from the text of an older agent. */
import { expect, test } from 'vitest';
import { examplesOf, type ProblemCode } from '../../../../src/api/problems/catalogue.ts';
import { stepTraits } from '../../../../src/api/problems/recovery-steps.ts';
import { traitsOf } from '../../../../src/api/problems/traits.ts';
import { parseProblem, type Traits } from '../../../../src/api/status.ts';
import { reworded } from '../../../support/samples/reworded.ts';

const RECOVER = '"tsflannel recover --force-new-cluster" on db-2';
const THEN_JOIN = 'then the "tsflannel join" line that it prints on the other hosts.';

/** The words are those of 1.2.0, and do not change with today's messages. Sentences that tell nothing are left out. */
const OF_OLDER_AGENTS: readonly (readonly [code: ProblemCode, text: string, fix: string, traits: Traits])[] =
  [
    [
      'peer-down',
      '',
      'Check that db-1 is up and connected to the network, and that its agent is running.',
      { cause: 'host-down' },
    ],
    ['peer-down', '', 'Run "tsflannel why db-1" to find the cause.', { cause: 'unexamined' }],
    [
      'peer-down',
      'A firewall rule on db-1 drops incoming VXLAN packets (UDP port 8472): iptables -t filter -P INPUT DROP',
      'Open the ports on db-1. Run "ufw allow in on eth0 from 10.0.0.0/24 to any port 8472 proto udp".',
      { udpPorts: [8472] },
    ],
    [
      'peer-down',
      'VXLAN packets (UDP port 8472) between db-1 and web-1 are dropped, although the hosts are up.',
      'Open UDP port 8472 in both directions in the firewalls and security groups for packets from db-1, web-1.',
      {},
    ],
    [
      'udp-blocked',
      'UDP port 6473, 7000 is blocked between this host and db-1.',
      '',
      { udpPorts: [6473, 7000] },
    ],
    [
      'host-firewall-closed',
      'ufw is active and does not allow TCP 6473, UDP 6473, UDP 8472 from other hosts on eth0.',
      '',
      { udpPorts: [6473, 8472] },
    ],
    [
      'host-firewall-limits-peers',
      'ufw is active and does not allow UDP 8472 from other hosts on flannel-wg, which forwarded ports need.',
      '',
      {},
    ],
    [
      'names-not-shared',
      "Other hosts do not know the newest names of this host's containers: Cannot make changes because the cluster has no quorum (unreachable: db-1).",
      '',
      { cause: 'no-quorum' },
    ],
    [
      'voters-disconnected',
      'The voters db-1 and db-2 are running but not connected to each other.',
      '',
      { hosts: ['db-1', 'db-2'] },
    ],
    [
      'history-diverged',
      'db-2 and db-1 have committed different changes. Recovering on db-1 loses network shop. db-1 keeps its routes, but applies no more changes.',
      `Run ${RECOVER}, ${THEN_JOIN} Recovering on a learner hands it the cluster, so choose only a host that you trust.`,
      {
        hosts: ['db-1', 'db-2'],
        isCompared: true,
        isHalted: true,
        recoverOn: { host: 'db-2', isLearner: true },
      },
    ],
    [
      'peer-rolled-back',
      '',
      `If db-3 is permanently lost, reinstalled or damaged, run ${RECOVER} instead, ${THEN_JOIN}`,
      { recoverOn: { host: 'db-2', isLearner: false } },
    ],
    ['peer-rolled-back', '', 'Run "tsflannel rejoin" on db-1.', {}],
  ];

test.each(OF_OLDER_AGENTS)(
  'the traits of %s from an older agent are read from its text: %s %s',
  (code, text, fix, traits) => {
    expect(traitsOf(parseProblem({ code, severity: 'error', text, fix }))).toEqual(traits);
  },
);

test.each<ProblemCode>([
  ...new Set(OF_OLDER_AGENTS.map(([code]) => code)),
  'database-damaged',
  'newer-epoch',
  'ca-outdated',
  'peer-ca-outdated',
  'peer-database-damaged',
  'peer-in-older-epoch',
])('%s carries its traits through JSON, so its text is never read', (code) => {
  for (const example of examplesOf(code)) {
    const received = parseProblem(JSON.parse(JSON.stringify(reworded(example))));
    expect(traitsOf(received)).toEqual(example.traits);
  }
});

test('a step names the host to recover on, also if that depends on the loss of another', () => {
  const survivor = { host: 'db-2', isLearner: true };
  const recovery = { recoverOn: survivor };

  expect(stepTraits({ kind: 'recover', ...survivor })).toEqual(recovery);
  expect(stepTraits({ kind: 'start', host: 'db-3', ifLost: survivor })).toEqual(recovery);
  expect(stepTraits({ kind: 'join-with-new-ca', host: 'db-3', voter: 'db-1', ifLost: survivor })).toEqual(
    recovery,
  );
  expect(stepTraits({ kind: 'ask', host: 'db-3', ifLost: null })).toEqual({});
  expect(stepTraits({ kind: 'rejoin', host: 'db-2' })).toEqual({});
});
