import { expect, test } from 'vitest';
import type { Caller } from '../../../../raft/index.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { PresenceServer } from '../../../../src/cluster/peers/presence.ts';
import { proveIdentity } from '../../../../src/cluster/rpc/join-proofs.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { cluster, member } from '../../../support/samples/cluster-state.ts';
import { probeAnswer } from '../fixtures.ts';

const RECORDED = toIp('192.0.2.7');

test.each([
  { sender: 'from another address', from: '192.0.2.8', nat: {}, reports: ['copy-refused'] },
  {
    sender: "from the address of the member's NAT router",
    from: RECORDED,
    nat: { behindNat: true },
    reports: ['copy-refused'],
  },
  { sender: "from the member's own address, which has just come back", from: RECORDED, nat: {}, reports: [] },
] as const)(
  'a request $sender, while the member is connected, gives the reports $reports',
  async ({ from, nat, reports }) => {
    const identity = createIdentity();
    const { nodeId } = identity;
    const members = new Map([[nodeId, member(2, { nodeId, address: RECORDED, ...nat })]]);
    const replica = {
      identity: createIdentity(),
      state: { ...cluster(2).state, members },
      sessions: { isHeld: false },
      reachesAgent: () => true,
      ask: async () => probeAnswer({}),
    };
    const server = new PresenceServer(replica, async () => ({ kind: 'silent' }), recordingLog().log);
    const caller = { remoteAddress: from, exportKeyingMaterial: () => Buffer.alloc(32) } as unknown as Caller;
    const signed = { requestId: 'request-1', ...proveIdentity('presence', identity, 'request-1', caller) };
    await server.respond({ method: 'presence', ...signed, pingsSubnet: false }, caller);
    expect(server.problems.map(({ code }) => code)).toEqual(reports);
    // The copy has been purged, and has joined as a new member.
    const joined = member(replica.state.nextReplicaId + 2, { address: toIp(from) });
    members.set(joined.nodeId, joined);
    expect(server.problems).toEqual([]);
  },
);
