/** Which conntrack entries are deleted after a table was written whole, and when. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { isUnchecked, Rechecker } from '../../../../src/dataplane/firewall/drivers/rechecker.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Recheck } from '../../../../src/linux/firewall/nft/nft-description.ts';
import {
  type ConntrackEntry,
  CT_STATUS,
  IP_PROTOCOL,
} from '../../../../src/linux/netlink/conntrack/conntrack.ts';
import { flow } from '../../../support/samples/conntrack.ts';

const RANGE = toCidr('10.6.0.0/16');
const RECHECKS: readonly Recheck[] = [
  { kind: 'mid-stream', range: RANGE },
  { kind: 'tunnel', port: 8472 },
  { kind: 'probe', from: toIp('10.6.1.0'), to: RANGE },
  { kind: 'forbidden', from: toIp('10.6.1.1'), to: RANGE, except: toCidr('10.6.1.0/24') },
];
const pickedUp = (entry: ConntrackEntry): ConntrackEntry => ({ ...entry, isPickedUp: true });
const masqueraded = (entry: ConntrackEntry): ConntrackEntry => ({
  ...entry,
  status: entry.status | CT_STATUS.srcNat,
});
/** The entry of this host's agent probes to a peer, with some fields of its original tuple changed. */
function probes(changes: Partial<ConntrackEntry['original']> = {}): ConntrackEntry {
  const entry = flow('udp', '10.6.2.0:9', { from: '10.6.1.0', hasReply: false });
  return { ...entry, original: { ...entry.original, srcPort: 61_000, ...changes } };
}

beforeEach(() => void vi.useFakeTimers());
afterEach(() => void vi.useRealTimers());

test.each([
  {
    kind: 'a mid-stream entry to the range',
    entry: pickedUp(flow('tcp', '10.6.1.2:45000')),
    fate: 'deleted',
  },
  {
    kind: 'a mid-stream entry from the range',
    entry: pickedUp(flow('tcp', '192.0.2.9:45000', { from: '10.6.1.2' })),
    fate: 'deleted',
  },
  {
    kind: 'a mid-stream entry whose ports show the client',
    entry: pickedUp(flow('tcp', '10.6.1.2:80')),
    fate: 'kept',
  },
  {
    kind: "another program's mid-stream entry",
    entry: pickedUp(flow('tcp', '192.0.2.9:45000')),
    fate: 'kept',
  },
  {
    kind: 'a mid-stream entry with NAT',
    entry: pickedUp(flow('tcp', '10.6.1.1:45000', { natTo: '10.6.1.2:80' })),
    fate: 'kept',
  },
  {
    kind: 'a masqueraded mid-stream entry',
    entry: masqueraded(pickedUp(flow('tcp', '192.0.2.9:45000', { from: '10.6.1.2' }))),
    fate: 'kept',
  },
  { kind: 'a connection whose start was seen', entry: flow('tcp', '10.6.1.2:45000'), fate: 'kept' },
  {
    kind: "the host's connection to a remote container",
    entry: flow('tcp', '10.6.2.2:80', { from: '10.6.1.1' }),
    fate: 'deleted',
  },
  {
    kind: "the host's connection to its own container",
    entry: flow('tcp', '10.6.1.2:80', { from: '10.6.1.1' }),
    fate: 'kept',
  },
  {
    kind: 'a masqueraded VXLAN flow',
    entry: masqueraded(flow('udp', '192.0.2.9:8472', { hasReply: false })),
    fate: 'deleted',
  },
  {
    kind: 'a VXLAN flow without NAT',
    entry: flow('udp', '192.0.2.9:8472', { hasReply: false }),
    fate: 'kept',
  },
  {
    kind: "another protocol on VXLAN's port",
    entry: masqueraded(flow('udp', '192.0.2.9:8472')),
    fate: 'kept',
  },
  {
    kind: 'a masqueraded DNS query',
    entry: masqueraded(flow('udp', '192.0.2.9:53', { hasReply: false })),
    fate: 'kept',
  },
  { kind: 'masqueraded agent probes', entry: masqueraded(probes()), fate: 'deleted' },
  { kind: 'masqueraded pings', entry: masqueraded(probes({ protocol: IP_PROTOCOL.icmp })), fate: 'deleted' },
  { kind: 'agent probes without NAT', entry: probes(), fate: 'kept' },
  {
    kind: "a program's masqueraded flow from the base address",
    entry: masqueraded(probes({ srcPort: 40_000 })),
    fate: 'kept',
  },
  {
    kind: "a container's masqueraded flow from the probes' port",
    entry: masqueraded(probes({ src: toIp('10.6.1.2') })),
    fate: 'kept',
  },
])('the entry of $kind is $fate', ({ entry, fate }) => {
  expect(isUnchecked(entry, RECHECKS, new Map())).toBe(fate === 'deleted');
});

function start(entry: ConntrackEntry = pickedUp(flow('tcp', '10.6.1.2:45000'))) {
  const deleteConntrackEntries = vi.fn(async () => undefined);
  const error = vi.fn();
  const scanConntrack = async (visit: (entry: ConntrackEntry) => void): Promise<boolean> => {
    visit(entry);
    return true;
  };
  const system = { scanConntrack, deleteConntrackEntries };
  return {
    rechecker: new Rechecker(system, { read: async () => new Map() }, { error }),
    deleteConntrackEntries,
    error,
  };
}

test('conntrack is read once for tables that return together, and not for tables without rechecks', async () => {
  const { rechecker, deleteConntrackEntries } = start();
  rechecker.schedule([]);
  await vi.runAllTimersAsync();
  expect(deleteConntrackEntries).not.toHaveBeenCalled();
  rechecker.schedule(RECHECKS);
  rechecker.schedule(RECHECKS);
  await vi.runAllTimersAsync();
  expect(deleteConntrackEntries).toHaveBeenCalledTimes(1);
});

test.each([
  [
    'a mid-stream entry, which only its sockets may show to be reversed',
    pickedUp(flow('tcp', '10.6.1.2:80')),
    1,
  ],
  ['a masqueraded VXLAN flow', masqueraded(flow('udp', '192.0.2.9:8472', { hasReply: false })), 1],
  ['an ordinary connection', flow('tcp', '10.6.1.2:80'), 0],
])('conntrack is read a second time only if an entry may have to go: %s', async (_, entry, reads) => {
  const { rechecker, deleteConntrackEntries } = start(entry);
  rechecker.schedule(RECHECKS);
  await vi.runAllTimersAsync();
  expect(deleteConntrackEntries).toHaveBeenCalledTimes(reads);
});

test('a table that is rewritten during a read causes another', async () => {
  const { rechecker, deleteConntrackEntries } = start();
  deleteConntrackEntries.mockImplementationOnce(async () => void rechecker.schedule(RECHECKS));
  rechecker.schedule(RECHECKS);
  await vi.runAllTimersAsync();
  expect(deleteConntrackEntries).toHaveBeenCalledTimes(2);
});

test('a failed read is logged and repeated', async () => {
  const { rechecker, deleteConntrackEntries, error } = start();
  deleteConntrackEntries.mockRejectedValueOnce(new Error('no buffer space'));
  rechecker.schedule(RECHECKS);
  await vi.runAllTimersAsync();
  expect(error).toHaveBeenCalledWith('data-plane-failed', expect.stringContaining('no buffer space'));
  expect(deleteConntrackEntries).toHaveBeenCalledTimes(2);
});
