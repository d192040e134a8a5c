/** The leader's check that a new member does not make an unencrypted cluster span the internet unasked. Pure. */
import { ENCRYPT } from '../../api/problems/peer-fault.ts';
import { inFamiliesOf } from '../../config/clear-text.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { type PathEnd, publicAddressBetween } from '../../lib/net/public-path.ts';
import type { RequestOf } from '../rpc/rpc.ts';
import { nodeIdOf } from '../state/members/member.ts';
import type { ClusterState } from '../state/state.ts';

type Join = Pick<RequestOf<'join'>, 'publicKey' | 'address' | 'uplink'>;

/** The reason to refuse a host whose container traffic would be the first to use a public address in clear text; else null. */
export function publicPathError(state: ClusterState, { publicKey, address, uplink }: Join): UserError | null {
  if (uplink === undefined || state.config.Encryption !== undefined || hasChosenClearText(state)) return null;
  // Leases also stand for the hosts that have yet to return after a recovery, and for those that still run flannel.
  const hosts = new Map([...state.leases.values()].map(({ nodeId, attributes }) => [nodeId, attributes]));
  const nodeId = nodeIdOf(publicKey);
  if (state.members.has(nodeId) || hosts.has(nodeId)) return null;
  const ends = [...hosts.values()];
  if (hasPublicPath(ends)) return null;

  // Behind NAT, only `address` is the one that other hosts see.
  const seen = ipFamily(address) === 4 ? { publicIp: address } : { publicIpv6: address };
  const joiner = inFamiliesOf(state.config, { ...uplink, ...seen });
  const exposed = ends.map((end) => publicAddressBetween(joiner, end)).find((ip) => ip !== null);
  return exposed === undefined ? null : wouldBeUnencrypted(exposed);
}

/** Whether the cluster allows clear text, forwards no packets, or has turned its encryption off. */
function hasChosenClearText({ config, history }: ClusterState): boolean {
  if (config.AllowUnencrypted || config.Backend.Type === 'alloc') return true;
  return history.configs.some((revision) => revision.config.Encryption !== undefined);
}

/** Whether any two of the hosts use a public address. If so, one of them does that with the first host too. */
function hasPublicPath([first, ...others]: readonly PathEnd[]): boolean {
  return first !== undefined && others.some((other) => publicAddressBetween(first, other) !== null);
}

function wouldBeUnencrypted(address: Ip): UserError {
  return userError(
    'unencrypted-public-path',
    EXIT.refused,
    `The cluster is not encrypted, and this host's container traffic would use the public address ${address}.`,
    `${ENCRYPT} If you trust the network between the hosts, run "tsflannel config set AllowUnencrypted=true" there instead. Then join again.`,
  );
}
