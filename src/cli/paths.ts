/** `paths`: the direct path and the tunnel to each peer, what probes have found out about them, and which one is used. */
import { EXIT, TsflannelError } from '../errors.ts';
import { type PathStatus, type PeerStatus, tunnelStatus } from '../observe/status.ts';
import { type MatchedMember, matchMember } from '../state/member-match.ts';
import type { CommandSpec } from './command-tree.ts';
import { type Cell, duration, orDash, type Row, table, wrap } from './format.ts';
import type { Paint } from './output.ts';
import { pathCell } from './status.ts';

export const paths: CommandSpec = {
  usage: 'paths [peer]',
  summary: 'the direct path and the tunnel to each peer, and which one is used',
  examples: ['tsflannel paths', 'tsflannel paths host-b'],
  async run(context, [name]) {
    const { peers } = await context.ask('status', {});
    const found = name === undefined ? null : matchPeer(peers, name);
    if (found?.ok === false) throw new TsflannelError(found.refusal);
    const shown = found === null ? peers : [found.member.peer];
    context.output.report({ document: shown, text: pathTable(shown, context.output.paint) });
    return EXIT.ok;
  },
};

/** The peer that NODE means, of those that `status` lists. */
export function matchPeer(
  peers: readonly PeerStatus[],
  node: string,
): MatchedMember<{ readonly peer: PeerStatus }> {
  const named = peers.map((peer) => ({
    name: peer.name,
    nodeId: peer.id,
    address: peer.publicIp ?? peer.publicIpv6 ?? null,
    peer,
  }));
  return matchMember(named, node);
}

/** Two lines for each peer, with what is wrong with a path below them. */
function pathTable(peers: readonly PeerStatus[], paint: Paint): string {
  const rows = peers.flatMap((peer): readonly Row[] => {
    const { direct = null } = peer;
    const { protocol, path: tunnel } = tunnelStatus(peer);
    const since = peer.since === null ? '-' : duration(Date.now() - Date.parse(peer.since));
    const reasons = new Set([peer.reason, direct?.reason, tunnel?.reason]);
    return [
      [peer.name, pathCell(peer, paint), since, 'direct', ...pathCells(direct, paint)],
      ['', '', '', protocol, ...pathCells(tunnel, paint)],
      ...[...reasons].flatMap((reason) => (reason == null ? [] : [`  ${wrap(reason, 2)}`])),
    ];
  });
  return table(['PEER', 'USED', 'FOR', 'PATH', 'STATE', 'RTT', 'LOSS', 'MTU'], rows);
}

function pathCells(path: PathStatus | null, paint: Paint): readonly (Cell | string)[] {
  return [
    stateCell(path, paint),
    path === null || path.rttMs === null ? '-' : `${path.rttMs} ms`,
    path === null || path.loss === null ? '-' : `${Math.round(path.loss * 100)} %`,
    orDash(path?.mtu ?? null),
  ];
}

function stateCell(facts: PathStatus | null, paint: Paint): Cell {
  if (facts === null) return { text: '-' };
  const { state } = facts;
  if (state === 'impossible') return { text: state };
  return { text: state, paint: { proven: paint.good, dead: paint.bad, unknown: paint.warn }[state] };
}
