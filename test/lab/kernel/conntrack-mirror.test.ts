/** The mirror of the conntrack table agrees with the kernel, and needs a dump only at its bounds. */
import { afterAll, expect, test, vi } from 'vitest';
import { type ConntrackEntry, CT_STATUS } from '../../../src/linux/netlink/conntrack/conntrack.ts';
import {
  ConntrackMirror,
  DUMP_EVERY_MS,
  LOOKUPS_MAX,
  MIRRORED_MAX,
} from '../../../src/linux/netlink/conntrack/conntrack-mirror.ts';
import {
  deleteConntrackEntries,
  scanConntrack,
} from '../../../src/linux/netlink/conntrack/conntrack-table.ts';
import { procSysctls } from '../../../src/linux/proc/sysctl.ts';
import { BlockingSocket, socketAddress } from '../../support/lab/blocking-socket.ts';
import { enterNamespace } from '../../support/lab/in-namespace.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const RULES = `table inet tracking {
  chain zones { type filter hook output priority raw; udp dport 7 ct zone set 7; }
  chain states { type filter hook output priority 0; ct state new counter; }
}`;
const { signal } = new AbortController();
/** Each dump reads one sysctl. */
const read = vi.fn(procSysctls.read);
const mirror = new ConntrackMirror({ read });

let host: Host;
let leave: (() => void) | undefined;
let nowMs = 0;

useLab(async (lab) => {
  host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  await host.run(['nft', RULES]);
  for (const protocol of ['udp', 'icmp', 'icmpv6'])
    await host.sysctl(`net.netfilter.nf_conntrack_${protocol}_timeout`, 3_600);
  leave = enterNamespace(`/run/netns/${host.netns}`);
});
afterAll(() => {
  mirror[Symbol.dispose]();
  leave?.();
});

function send(ip: string, from: number, to: number): void {
  const socket = BlockingSocket.udp(socketAddress(ip, from), socketAddress(ip, to));
  socket.send(new Uint8Array(1));
  socket.close();
}

async function entriesOf(scan: typeof scanConntrack): Promise<readonly string[]> {
  const entries: ConntrackEntry[] = [];
  await scan((entry) => entries.push(entry), Number.POSITIVE_INFINITY, signal);
  return entries
    .map(({ original, status }) => JSON.stringify([original, status & CT_STATUS.seenReply]))
    .sort();
}

/** Compares the mirror with the kernel's table, and returns how the mirror has read it. */
async function compare(): Promise<{ readonly entries: number; readonly hasDumped: boolean }> {
  using _clock = vi.spyOn(performance, 'now').mockReturnValue(nowMs);
  read.mockClear();
  const mirrored = await entriesOf((...parameters) => mirror.scan(...parameters));
  expect(mirrored).toEqual(await entriesOf(scanConntrack));
  return { entries: mirrored.length, hasDumped: read.mock.calls.length > 0 };
}

test('follows new, answered and deleted entries of both families, of ICMP and of a zone without a dump', async () => {
  await compare();
  await compare();
  for (const ip of ['127.0.0.1', '::1']) {
    send(ip, 1_000, 7);
    send(ip, 1_000, 2_000);
    await host.run(['ping', '-c1', ip]);
  }
  expect(await compare()).toEqual({ entries: 6, hasDumped: false });
  send('::1', 2_000, 1_000);
  expect(await compare()).toEqual({ entries: 6, hasDumped: false });
  await deleteConntrackEntries(({ original }) => original.dstPort === 2_000, signal);
  expect(await compare()).toEqual({ entries: 4, hasDumped: false });
});

test('dumps after some time, and at every read while the kernel sends no events', async () => {
  await host.sysctl('net.netfilter.nf_conntrack_events', 0);
  nowMs += DUMP_EVERY_MS;
  expect(await compare()).toEqual({ entries: 4, hasDumped: true });
  send('::1', 1_000, 3_000);
  expect(await compare()).toEqual({ entries: 5, hasDumped: true });
  await host.sysctl('net.netfilter.nf_conntrack_events', 1);
  await compare();
});

test.each([
  ['once after a burst', LOOKUPS_MAX + 1, false],
  ['at every read of a large table', MIRRORED_MAX, true],
])('dumps %s', async (_, count, dumpsAgain) => {
  for (let port = 10_000; port < 10_000 + count; port++) {
    send('127.0.0.1', 1_000, port);
    send('127.0.0.1', port, 1_000);
  }
  expect(await compare()).toMatchObject({ hasDumped: true });
  expect(await compare()).toMatchObject({ hasDumped: dumpsAgain });
});
