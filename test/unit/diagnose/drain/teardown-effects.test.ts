import { expect, test } from 'vitest';
import { type TeardownFacts, teardownEffects } from '../../../../src/diagnose/drain/teardown-effects.ts';
import { SHOP, shopCluster } from '../../../support/samples/shop.ts';
import { reported } from '../../agent/extras/applications/samples.ts';

const sharing = shopCluster().log.state.networks;
const networks = sharing.map(({ shareLabels, ...network }) => network);
const raft = { role: 'leader', voters: 1, learners: 1, failureTolerance: 0 } as const;
const HARMLESS: TeardownFacts = {
  command: 'down',
  containers: [reported('stopped')],
  status: null,
  masqueradesContainers: false,
  networks,
  withServices: [],
  forwardedPorts: [],
};

test.each<[string, Partial<TeardownFacts>]>([
  ['DNS: db.', { containers: [reported('db', '10.6.1.2')] }],
  ['lose the internet', { masqueradesContainers: true }],
  ['policy closes shop', { networks: networks.map((network) => ({ ...network, policy: 'enforce' })) }],
  ['service addresses of shop', { withServices: [SHOP] }],
  ['discovery socket of shop', { networks: sharing }],
  ['to this host: 443/tcp.', { forwardedPorts: ['443/tcp'] }],
  ['no quorum', { status: { raft } }],
  ['as a relay', { command: 'leave', status: { raft, relayedBytes: 0 } }],
])('down and leave say "%s" only where that applies', (words, facts) => {
  expect(teardownEffects({ ...HARMLESS, ...facts })).toEqual([expect.stringContaining(words)]);
});
