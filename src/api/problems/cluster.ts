/** Problems of the cluster: quorum, membership, and the connections between the agents. */

import { define, plural } from './definition.ts';

export const CLUSTER_PROBLEMS = {
  'raft-not-running': define({
    title: 'Raft replica is not running',
    severity: 'error',
    check: 'D18',
    examples: [{}],
    text: () =>
      "The Raft replica of this host is not running, so the host's view of the cluster may be outdated.",
    fix: () =>
      'Find the reason in the agent\'s log ("journalctl -u tsflannel", or agent.log in the run directory).',
  }),
  'no-quorum': define({
    title: 'Cluster has no leader',
    severity: 'error',
    check: 'D18',
    examples: [{ voters: 3, missing: ['db-1', 'db-2'] as readonly string[] }],
    text: ({ voters, missing }) =>
      `No leader among ${plural(voters, 'voter')}${missing.length === 0 ? '' : `; missing: ${missing.join(', ')}`}.`,
    fix: () =>
      'Containers stay connected. Start the missing voters again, so that the cluster can be changed. If their addresses have changed, start this agent with --contact ADDR.',
  }),
  'voter-missing': define({
    title: 'Voter is unreachable',
    severity: 'error',
    check: 'D18',
    examples: [{ voters: 3, missing: ['db-1'] as readonly string[] }],
    peers: ({ missing }) => missing,
    text: ({ voters, missing }) =>
      `No contact with ${missing.length} of ${voters} voters; missing: ${missing.join(', ')}.`,
    fix: () => 'Start the agent there, and check that the network lets the agents reach each other.',
  }),
  'udp-blocked': define({
    title: 'UDP between agents is blocked',
    severity: 'warning',
    check: 'D10',
    explainedBy: ['peer-down'],
    examples: [{ names: ['db-1'] as readonly string[], ports: [8473] as readonly number[] }],
    peers: ({ names }) => names,
    text: ({ names, ports }) =>
      `UDP port ${ports.join(', ')} is unreachable on ${names.join(', ')}, so the agents use TCP, which is slower.`,
    fix: ({ ports }) => `Open UDP port ${ports.join(', ')} between the hosts, in both directions.`,
  }),
};
