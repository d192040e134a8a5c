/**
 * Finds agents that this host has no session with because the network silently drops long packets: the probes have measured
 * a smaller MTU, and the agent accepts TCP connections, so it is the TLS handshake that stalls.
 */

import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { tunnelOf } from '../../../dataplane/tunnels/tunnel-of.ts';
import { connectTo } from '../../../diagnose/doctor/probe-agents.ts';
import { cidrFamily } from '../../../lib/net/cidr.ts';
import { parseIp } from '../../../lib/net/ip.ts';
import { firstUplink } from '../../../lib/net/uplinks.ts';
import type { CoreParts } from '../../extras/agent-parts.ts';

const EXAMINED_MAX = 4;

export async function mtuStalls(agent: CoreParts): Promise<readonly Problem[]> {
  const { connectedReplica: replica } = agent.cluster;
  const { dataPlane } = agent.network;
  const { snapshot, host } = dataPlane;
  const apart = new Set(replica?.peers().flatMap((peer) => (peer.connected ? [] : peer.replica)));
  if (replica === null || snapshot === null || host === null || apart.size === 0) return [];
  const { detailed } = dataPlane.paths;
  const suspects = snapshot.peers.flatMap((lease) => {
    const [member, [subnet]] = [replica.state?.members.get(lease.nodeId), subnetsOf(lease)];
    if (member === undefined || subnet === undefined || !apart.has(member.replicaId)) return [];
    const { kind = null, byKind = {} } = detailed.get(subnet) ?? {};
    const path = kind && byKind[kind];
    // A path that is up has a `reason` only if its measured MTU is below what the interfaces of both hosts allow.
    if (path?.state !== 'proven' || path.reason === null || path.mtu === null) return [];
    const tunnel = kind === 'direct' ? null : tunnelOf(snapshot.config);
    return { member, pathMtu: path.mtu + (tunnel?.overhead(cidrFamily(subnet)) ?? 0) };
  });
  const examined = suspects.slice(0, EXAMINED_MAX).map(async ({ member: { name, replicaId }, pathMtu }) => {
    const [endpoint] = replica.directory.endpointsOf(replicaId);
    const ip = parseIp(endpoint?.host ?? '');
    if (!endpoint || !ip || (await connectTo({ ip, port: endpoint.port })) !== 'answered') return [];
    const isVoter = replica.isVoter(replicaId);
    return problem('mtu-stall', { iface: firstUplink(host), linkMtu: host.mtu, pathMtu, to: name, isVoter });
  });
  return (await Promise.all(examined)).flat();
}
