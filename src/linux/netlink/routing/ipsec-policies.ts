/** Lists the kernel's IPsec policies for IPv4, as `ip xfrm policy` does. */
import { type Cidr, cidrOf } from '../../../lib/net/cidr.ts';
import { ipFromBytes } from '../../../lib/net/ip.ts';
import { ADDRESS_FAMILY } from '../../syscalls/socket.ts';
import { attributes } from '../codec.ts';
import { NetlinkError } from '../errors.ts';
import { NetlinkHandle } from '../handle.ts';
import { NetlinkSocket } from '../socket.ts';
import { readU16, readU32 } from '../structs.ts';

const NETLINK_XFRM = 6;
const XFRM_MSG_NEWPOLICY = 19;
const XFRM_MSG_GETPOLICY = 21;
const XFRMA_TMPL = 5;
/** The multicast groups for expired policies, and for all other changes to policies. */
const XFRMNLGRP = { expire: 2, policy: 4 };
/** The length of xfrm_userpolicy_info, and the offsets of its fields. The destination is at offset 0. */
const POLICY_BYTES = 168;
const SOURCE_AT = 16;
const FAMILY_AT = 40;
const DESTINATION_LENGTH_AT = 42;
const SOURCE_LENGTH_AT = 43;
const DIRECTION_AT = 160;
/** The directions from this one on stand for the policies of single sockets. */
const SOCKET_DIRECTIONS = 3;
/** The offset of reqid in xfrm_user_tmpl. */
const REQUEST_ID_AT = 44;

export interface IpsecSelector {
  readonly src: Cidr;
  readonly dst: Cidr;
}

export interface IpsecPolicy extends IpsecSelector {
  /** The `reqid` of its first template, by which a program finds its own policies. */
  readonly requestId: number;
}

/** The policies that transform packets; none on a kernel without IPsec. Rejects with a NetlinkError. */
export function readIpsecPolicies(): Promise<readonly IpsecPolicy[]> {
  return listPolicies(decodePolicy);
}

/** The addresses of all the host's policies, including those that only block or allow. Rejects with a NetlinkError. */
export function readIpsecSelectors(): Promise<readonly IpsecSelector[]> {
  return listPolicies((data) =>
    data.readUInt8(DIRECTION_AT) < SOCKET_DIRECTIONS ? decodeSelector(data) : null,
  );
}

/** A socket that queues the events of policies; null on a kernel without IPsec. Throws a NetlinkError. */
export function openIpsecEvents(): NetlinkSocket | null {
  try {
    return new NetlinkSocket(NETLINK_XFRM, (socket) => socket.join(Object.values(XFRMNLGRP)));
  } catch (error) {
    if (lacksIpsec(error)) return null;
    throw error;
  }
}

function lacksIpsec(error: unknown): boolean {
  return error instanceof NetlinkError && error.code === 'EPROTONOSUPPORT';
}

async function listPolicies<T>(decode: (data: Buffer) => T | null): Promise<readonly T[]> {
  let handle: NetlinkHandle | undefined;
  try {
    handle = new NetlinkHandle(NETLINK_XFRM);
    return await handle.list({
      op: 'list IPsec policies',
      type: XFRM_MSG_GETPOLICY,
      answer: XFRM_MSG_NEWPOLICY,
      write: () => undefined,
      decode,
    });
  } catch (error) {
    if (lacksIpsec(error)) return [];
    throw error;
  } finally {
    handle?.close();
  }
}

function decodePolicy(data: Buffer): IpsecPolicy | null {
  const template = attributes(data, POLICY_BYTES).get(XFRMA_TMPL);
  const selector = decodeSelector(data);
  return template && selector ? { ...selector, requestId: readU32.call(template, REQUEST_ID_AT) } : null;
}

function decodeSelector(data: Buffer): IpsecSelector | null {
  if (readU16.call(data, FAMILY_AT) !== ADDRESS_FAMILY[4]) return null;
  return {
    src: cidrOf(ipFromBytes(data, SOURCE_AT, SOURCE_AT + 4), data.readUInt8(SOURCE_LENGTH_AT)),
    dst: cidrOf(ipFromBytes(data, 0, 4), data.readUInt8(DESTINATION_LENGTH_AT)),
  };
}
