/** Empties and reads a namespace's conntrack table. */
import { CT_STATUS } from '../../../../src/linux/netlink/conntrack/conntrack.ts';
import { scanConntrack } from '../../../../src/linux/netlink/conntrack/conntrack-table.ts';
import * as libc from '../../../../src/linux/syscalls/libc.ts';
import { inNamespace } from '../../../support/lab/in-namespace.ts';
import type { Namespace } from '../../../support/lab/namespace.ts';

const [AF_NETLINK, SOCK_RAW, NETLINK_NETFILTER] = [16, 3, 12];
const DELETE_CONNECTIONS = 0x0102;
const REQUEST_WITH_ACK = 0x5;
const NETLINK_HEADER_BYTES = 16;

/** Deletes all entries, so that no verdict depends on an earlier round. */
export function flushConntrack({ name, netns }: Namespace): void {
  // A request that names no family and no connection deletes them all.
  const request = Buffer.alloc(NETLINK_HEADER_BYTES + 4);
  request.writeUInt32LE(request.length, 0);
  request.writeUInt16LE(DELETE_CONNECTIONS, 4);
  request.writeUInt16LE(REQUEST_WITH_ACK, 6);
  const [response, sender] = [Buffer.alloc(256), Buffer.alloc(12)];
  const fd = inNamespace(netns, () => libc.socket(AF_NETLINK, SOCK_RAW, NETLINK_NETFILTER));
  const isAnswered =
    libc.send(fd, request, request.length, 0) > 0 &&
    libc.recvfrom(fd, response, response.length, 0, sender, [sender.length]) > 0;
  const errno = isAnswered ? -response.readInt32LE(NETLINK_HEADER_BYTES) : libc.errno();
  libc.close(fd);
  if (errno !== 0) throw new Error(`flushing conntrack on ${name} failed with errno ${errno}`);
}

/** The number of connections to this port whose source is translated. */
export async function countMasqueraded({ netns }: Namespace, port: number): Promise<number> {
  let count = 0;
  const visit: Parameters<typeof scanConntrack>[0] = ({ original, status }) => {
    if (original.dstPort === port && (status & CT_STATUS.srcNat) !== 0) count += 1;
  };
  await inNamespace(netns, () =>
    scanConntrack(visit, Number.POSITIVE_INFINITY, new AbortController().signal),
  );
  return count;
}
