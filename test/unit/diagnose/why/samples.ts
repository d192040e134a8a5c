/** What a healthy host reports about packets, and the paths to a peer in several states. */
import type { Evaluation, HostView, PacketTrace, PathsToPeer } from '../../../../src/api/why.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

export const pass: Evaluation = { verdict: 'pass', rule: null };
export const drops: Evaluation = { verdict: 'drop', rule: 'iptables -t filter -A FORWARD -j DROP' };
export const unsure: Evaluation = { verdict: 'unsure', rule: 'iptables -t filter -A FORWARD -m set -j DROP' };

export const towards: PacketTrace = {
  iface: 'docker0',
  forwards: true,
  rpFilter: 'off',
  route: {
    dst: toCidr('10.5.2.0/24'),
    type: 'unicast',
    iface: 'eth0',
    gateway: toIp('10.0.0.12'),
    ours: true,
    mtu: 1500,
  },
  refused: null,
  neighbour: 'answers',
  neighbourMac: '02:00:00:00:00:02',
  behind: null,
  ruling: pass,
};
export const coming: PacketTrace = {
  ...towards,
  iface: 'eth0',
  route: {
    dst: toCidr('10.5.1.0/24'),
    type: 'unicast',
    iface: 'docker0',
    gateway: null,
    ours: false,
    mtu: null,
  },
};
export const view: HostView = {
  host: 'a',
  uplink: { name: 'eth0', up: true, mtu: 1500 },
  bridge: { name: 'docker0', up: true, mtu: 1500 },
  forwarding: true,
  rpFilter: 'loose',
  out: towards,
  in: coming,
  tunnel: null,
  presence: 'answers',
  hasAgentProbes: true,
};
export const refusedBy = (refused: string, more: Partial<PacketTrace> = {}): PacketTrace => ({
  ...towards,
  route: null,
  refused,
  neighbour: null,
  ...more,
});
export const alive = { state: 'proven', rttMs: 0.2, loss: 0, mtu: 1500, reason: null } as const;
export const dead = {
  state: 'dead',
  rttMs: null,
  loss: 1,
  mtu: null,
  reason: 'it stopped answering',
} as const;
export const never = {
  state: 'impossible',
  rttMs: null,
  loss: null,
  mtu: null,
  reason: 'b is behind a router',
} as const;
export const direct: PathsToPeer = { path: 'direct', reason: null, mtu: 1500, direct: alive, vxlan: alive };
export const down: PathsToPeer = { path: 'down', reason: null, mtu: null, direct: dead, vxlan: dead };
