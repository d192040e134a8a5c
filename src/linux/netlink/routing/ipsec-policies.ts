/** Lists the kernel's IPsec policies for IPv4, as `ip xfrm policy` does. */
import { type Cidr, cidrOf } from '../../../lib/net/cidr.ts';
import { ipFromBytes } from '../../../lib/net/ip.ts';
import { ADDRESS_FAMILY } from '../../syscalls/socket.ts';
import { attributes } from '../codec.ts';
import { NetlinkError } from '../errors.ts';
import { NetlinkHandle } from '../handle.ts';
import { readU16, readU32 } from '../structs.ts';

const NETLINK_XFRM = 6;
const XFRM_MSG_NEWPOLICY = 19;
const XFRM_MSG_GETPOLICY = 21;
const XFRMA_TMPL = 5;
/** The length of xfrm_userpolicy_info, and the offsets of its fields. The destination is at offset 0. */
const POLICY_BYTES = 168;
const SOURCE_AT = 16;
const FAMILY_AT = 40;
const DESTINATION_LENGTH_AT = 42;
const SOURCE_LENGTH_AT = 43;
/** The offset of reqid in xfrm_user_tmpl. */
const REQUEST_ID_AT = 44;

export interface IpsecPolicy {
  readonly src: Cidr;
  readonly dst: Cidr;
  /** The `reqid` of its first template, by which a program finds its own policies. */
  readonly requestId: number;
}

/** The policies that transform packets; none on a kernel without IPsec. Rejects with a NetlinkError. */
export async function readIpsecPolicies(): Promise<readonly IpsecPolicy[]> {
  let handle: NetlinkHandle | undefined;
  try {
    handle = new NetlinkHandle(NETLINK_XFRM);
    return await handle.list({
      op: 'list IPsec policies',
      type: XFRM_MSG_GETPOLICY,
      answer: XFRM_MSG_NEWPOLICY,
      write: () => undefined,
      decode: decodePolicy,
    });
  } catch (error) {
    if (error instanceof NetlinkError && error.code === 'EPROTONOSUPPORT') return [];
    throw error;
  } finally {
    handle?.close();
  }
}

function decodePolicy(data: Buffer): IpsecPolicy | null {
  const template = attributes(data, POLICY_BYTES).get(XFRMA_TMPL);
  if (template === undefined || readU16.call(data, FAMILY_AT) !== ADDRESS_FAMILY[4]) return null;
  return {
    src: cidrOf(ipFromBytes(data, SOURCE_AT, SOURCE_AT + 4), data.readUInt8(SOURCE_LENGTH_AT)),
    dst: cidrOf(ipFromBytes(data, 0, 4), data.readUInt8(DESTINATION_LENGTH_AT)),
    requestId: readU32.call(template, REQUEST_ID_AT),
  };
}
