/**
 * Takes an address from a member that no longer has it, so that another member can announce it. Pure.
 *
 * No two members may have the same address, and a member that is switched off cannot release its own. So the leader
 * replaces that address with a placeholder, until the member announces its new one. The placeholders are in
 * ranges that lead to no other machine.
 */
import { type Cidr, cidrBase, cidrContains, toCidr } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, ipAdd, ipFamily } from '../../../lib/net/ip.ts';
import type { Proposal } from '../command.ts';
import { type ClusterState, ownLease } from '../state.ts';
import type { Member } from './member.ts';

/** The ranges of placeholder addresses, taken from IPv4 loopback and the IPv6 discard prefix (RFC 6666). */
const PLACEHOLDERS: Readonly<Record<Family, Cidr>> = { 4: toCidr('127.128.0.0/9'), 6: toCidr('100::/104') };
/**
 * The number of placeholder addresses, which is the size of the IPv4 range. Each host's is selected by its
 * replica id, modulo this number.
 */
const PLACEHOLDER_COUNT = 2 ** 23;

/** True if `ip` is not a host's address, and only says that the address of the host is unknown. */
export function isPlaceholder(ip: Ip): boolean {
  return cidrContains(PLACEHOLDERS[ipFamily(ip)], ip);
}

/** An address as users see it: null in place of a placeholder. */
export function shownAddress(ip: Ip | null = null): Ip | null {
  return ip === null || isPlaceholder(ip) ? null : ip;
}

/** An address that a host announces while another member has it on record. */
export interface Claim {
  readonly address: Ip;
  readonly claimant: Pick<Member, 'nodeId' | 'port'>;
  readonly holder: Member;
}

/** The addresses in a command that other members have on record. A host behind NAT neither claims nor holds one. */
export function claimsOf(state: ClusterState, command: Proposal): readonly Claim[] {
  switch (command.kind) {
    case 'join':
    case 'member-update':
      return command.behindNat ? [] : claims(state, command, [command.address]);
    case 'acquire':
    case 'update-attributes': {
      const { publicIp, publicIpv6, behindNat } = command.attributes;
      const claimant = state.members.get(command.nodeId);
      return claimant === undefined || behindNat ? [] : claims(state, claimant, [publicIp, publicIpv6]);
    }
    default:
      return [];
  }
}

function claims(
  state: ClusterState,
  claimant: Claim['claimant'],
  addresses: readonly (Ip | null)[],
): readonly Claim[] {
  const others = [...state.members.values()].filter(({ nodeId }) => nodeId !== claimant.nodeId);
  return addresses
    .filter((address) => address !== null)
    .flatMap((address) =>
      others
        .filter((holder) => addressesOf(state, holder).includes(address))
        .map((holder) => ({ address, claimant, holder })),
    );
}

function addressesOf(state: ClusterState, member: Member): readonly (Ip | null | undefined)[] {
  const { publicIp, publicIpv6, behindNat } = ownLease(state, member.nodeId)?.attributes ?? {};
  return [...(member.behindNat ? [] : [member.address]), ...(behindNat ? [] : [publicIp, publicIpv6])];
}

/** The commands that replace the claimed address in the holder's lease and record; none if it is no longer there. */
export function withdrawal(state: ClusterState, { address, holder: { nodeId } }: Claim): readonly Proposal[] {
  const holder = state.members.get(nodeId);
  if (holder === undefined) return [];
  const placeholder = (family: Family): Ip =>
    ipAdd(cidrBase(PLACEHOLDERS[family]), holder.replicaId % PLACEHOLDER_COUNT);
  const commands: Proposal[] = [];
  const old = ownLease(state, nodeId)?.attributes;
  if (old !== undefined && !old.behindNat && [old.publicIp, old.publicIpv6].includes(address)) {
    // A family that was enabled while the holder was away needs an address too, or the command is refused.
    const replaced = (ip: Ip | null, family: Family, isEnabled: boolean): Ip | null =>
      ip === address || (ip === null && isEnabled) ? placeholder(family) : ip;
    const publicIp = replaced(old.publicIp, 4, state.config.EnableIPv4);
    const publicIpv6 = replaced(old.publicIpv6, 6, state.config.EnableIPv6);
    commands.push({ kind: 'update-attributes', nodeId, attributes: { ...old, publicIp, publicIpv6 } });
  }
  if (holder.address === address && !holder.behindNat) {
    const { name, port, dnsName } = holder;
    const location = { address: placeholder(ipFamily(address)), port, ...(dnsName && { dnsName }) };
    commands.push({ kind: 'member-update', nodeId, name, ...location });
  }
  return commands;
}
