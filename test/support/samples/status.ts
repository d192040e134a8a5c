/** The state of a healthy agent with one peer. A test changes the fields that it is about. */

import type { AgentPeerState, AgentRaftState, AgentState } from '../../../src/diagnose/status/agent-state.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';

export const raft: AgentRaftState = {
  role: 'leader',
  term: 4,
  commitIndex: 815,
  appliedIndex: 815,
  leader: { id: 'a'.repeat(32), name: 'host-a' },
  voters: 3,
  learners: 1,
  missingVoters: [],
  udpBlocked: [],
  staleMs: 0,
};

export const peer: AgentPeerState = {
  id: 'b'.repeat(32),
  name: 'host-b',
  publicIp: toIp('10.0.0.12'),
  subnet: toCidr('10.5.23.0/24'),
  path: 'direct',
  directPossible: true,
  removed: false,
  fault: null,
  isLearnerMissing: false,
  installed: true,
  since: '2026-11-22T10:00:00.000Z',
  rttMs: 0.31,
  loss: 0,
  mtu: 1500,
  reason: null,
};

export const downPeer: AgentPeerState = {
  ...peer,
  path: 'down',
  fault: { kind: 'host-down', host: peer.name, address: peer.publicIp },
};

const measured = { rttMs: 0.31, loss: 0, mtu: 1380 };
/** A peer behind NAT, whose traffic the host `vps` relays. */
export const relayedPeer: AgentPeerState = {
  ...peer,
  ...measured,
  behindNat: true,
  path: 'wireguard',
  directPossible: false,
  wireguard: {
    ...measured,
    state: 'proven',
    reason: null,
    publicKey: 'key',
    endpoint: '10.5.1.0:17687',
    via: 'relay',
    relay: 'vps',
    allowedIps: [],
  },
};

export const healthy: AgentState = {
  version: '1.0.0',
  clusterId: 'c1',
  node: { id: 'a'.repeat(32), name: 'host-a', publicIp: toIp('10.0.0.11'), publicIpv6: null, iface: 'eth0' },
  raft,
  voting: { failureTolerance: 1, disconnected: [], blocked: [] },
  lease: {
    subnet: toCidr('10.5.42.0/24'),
    ipv6Subnet: null,
    mtu: 1500,
    expiresAt: '2026-11-23T10:00:00.000Z',
  },
  ready: true,
  routes: { desired: 1, installed: 1, missing: 0, repaired: 0, foreign: 0 },
  linkMtu: 1500,
  isTrafficExposed: false,
  peers: [peer],
  problems: [],
};
