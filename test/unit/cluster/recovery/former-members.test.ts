import { expect, test } from 'vitest';
import { epochEffects } from '../../../../src/cluster/recovery/epoch-effects.ts';
import { restoringProposals } from '../../../../src/cluster/recovery/former-members.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { cluster, joinCommand, node } from '../../../support/samples/cluster-state.ts';

test('a new epoch cuts only enforced networks, and keeps drains and learner roles, also pending ones', () => {
  const replica = cluster(3, { featureLevel: 9 });
  replica.expect('member-updated', { kind: 'member-drain', nodeId: node(2), drained: true });
  replica.expect('member-updated', { kind: 'member-role', nodeId: node(3), wantsVoter: false });
  for (const [n, policy] of (['audit', 'enforce'] as const).entries()) {
    const network = { id: `00000000a${n}`, name: policy, range: toCidr(`10.6${n}.0.0/16`), internal: false };
    replica.expect('network-created', { kind: 'network-create', ...network, policy });
  }
  const pending = [3, 4].map((n) => ({ nodeId: node(n), name: `host-${n}`, drained: true, learner: false }));
  const ports = [{ protocol: 'tcp', first: 443, last: 443, target: 443, on: 'all', to: [node(2)] }] as const;
  expect(epochEffects({ ...replica.state, ports }, node(1), pending)).toEqual({
    rejoining: ['host-2', 'host-3'],
    cutNetworks: ['enforce'],
    cutPorts: ['443/tcp'],
    drained: ['host-2', 'host-4'],
    learners: ['host-3'],
  });
});

test.each([
  ['stays a learner after a plain join', null, false, ['member-role']],
  ['stays a learner although --peers names it', true, true, ['member-role']],
  ['may vote after join --voter', true, false, []],
])('a former learner %s', (_, wantsVoter, isPeer, expected) => {
  const replica = cluster(1);
  const { member } = replica.expect('joined', joinCommand(2));
  const state = { ...replica.state, peers: isPeer ? [member.address] : [] };
  const former = { nodeId: member.nodeId, name: member.name, drained: false, learner: true };
  const proposals = restoringProposals(state, { ...member, wantsVoter }, former);
  expect(proposals.map(({ kind }) => kind)).toEqual(expected);
});
