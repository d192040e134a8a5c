import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import type { VaryingPeer } from '../../../../src/dataplane/firewall/drivers/observed-file.ts';
import { PeerMacs } from '../../../../src/dataplane/firewall/peer-macs.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { localMac } from '../../../../src/lib/net/mac.ts';
import { lease, networkConfig } from '../../../support/samples/leases.ts';

const peer = toIp('10.99.1.11');
const mac = localMac(Buffer.alloc(6, 1));
const silent = new Set([peer]);
const none = new Set<never>();

let macs: PeerMacs;
let stored: readonly VaryingPeer[];

/** Replaces `macs`, as a new process does. */
async function start(): Promise<void> {
  macs = new PeerMacs(
    {
      watchMacsOn: () => undefined,
      neighboursOn: async () => new Map([[peer, mac]]),
      defaultRoutes: async () => [],
    },
    {
      readObserved: async () => ({ varyingPeers: stored }),
      storeObserved: async ({ varyingPeers: peers = [] }) => {
        stored = peers;
      },
    },
  );
  await macs.learn('eth0', [peer], [peer]);
}

beforeEach(async () => {
  vi.useFakeTimers({ toFake: ['performance'] });
  stored = [];
  await start();
});
afterEach(() => vi.useRealTimers());

test('a peer is accepted by its ARP MAC, or by any MAC while its path is not responding', () => {
  expect(macs.known.get(peer)).toBe(mac);
  expect(macs.setUnresponsive(silent)).toBe(true);
  expect(macs.setUnresponsive(silent)).toBe(false);
  expect(macs.known.get(peer)).toBeNull();
  vi.advanceTimersByTime(60_000);
  expect(macs.setUnresponsive(none)).toBe(true);
  expect(macs.known.get(peer)).toBe(mac);
});

test('a peer is assumed to have several MACs if its path responds only once any MAC is accepted', async () => {
  macs.setUnresponsive(silent);
  vi.advanceTimersByTime(2_000);
  expect(macs.confirmed.get(peer)).toBe(mac);
  expect(macs.setUnresponsive(none)).toBe(true);
  expect([macs.known.get(peer), macs.confirmed.get(peer)]).toEqual([null, null]);
  // Its lease goes, and a host with another address may have it next.
  await macs.learn('eth0', [], []);
  await macs.learn('eth0', [peer], [peer]);
  expect(macs.known.get(peer)).toBe(mac);
});

test('a peer that announces its MACs is no longer accepted from any, also if its path recovers only then', () => {
  const holder = lease({ number: 2, address: peer }, networkConfig({ Type: 'host-gw' }).Backend);
  macs.bonds.setPeers([holder], undefined);
  macs.setUnresponsive(silent);
  macs.setUnresponsive(none);
  macs.setUnresponsive(silent);
  macs.setBondMacs(new Map([[holder.nodeId, [mac]]]));
  macs.setUnresponsive(none);
  expect([macs.known.get(peer), macs.confirmed.get(peer)]).toEqual([mac, mac]);
});

test('new MACs also explain an outage that is noticed just after their announcement, but no later outage', () => {
  const holder = lease({ number: 2, address: peer }, networkConfig({ Type: 'host-gw' }).Backend);
  macs.bonds.setPeers([holder], undefined);
  macs.setBondMacs(new Map([[holder.nodeId, [mac]]]));
  for (const [afterMs, expected] of [
    [1_000, mac],
    [30_000, null],
  ] as const) {
    vi.advanceTimersByTime(afterMs);
    macs.setUnresponsive(silent);
    expect(macs.known.get(peer)).toBeNull();
    macs.setUnresponsive(none);
    expect([macs.known.get(peer), macs.confirmed.get(peer)]).toEqual([expected, expected]);
  }
});

test('a peer whose tunnel was also down must show twice that it has several MACs', () => {
  for (const expected of [mac, null]) {
    macs.setUnresponsive(silent, silent);
    expect(macs.known.get(peer)).toBeNull();
    vi.advanceTimersByTime(2_000);
    macs.setUnresponsive(none);
    expect(macs.known.get(peer)).toBe(expected);
  }
  // Two restarts of the host look the same, so named networks stay closed to other MACs.
  expect(macs.confirmed.get(peer)).toBe(mac);
});

test('a restart accepts no more and no less than was found, and nothing of a peer that has left', async () => {
  const afterRestart = async () => {
    await macs.save();
    await start();
    return [macs.known.get(peer), macs.confirmed.get(peer)];
  };
  macs.setUnresponsive(silent);
  expect(await afterRestart()).toEqual([mac, mac]);

  for (let outage = 0; outage < 2; outage++) {
    macs.setUnresponsive(silent, silent);
    expect(macs.setUnresponsive(none)).toBe(true);
  }
  expect(await afterRestart()).toEqual([null, mac]);

  macs.setUnresponsive(silent);
  macs.setUnresponsive(none);
  expect(await afterRestart()).toEqual([null, null]);

  await macs.learn('eth0', [], []);
  expect(await afterRestart()).toEqual([mac, mac]);
});

test('the MACs are outdated until all new peers were resolved', async () => {
  const peers = Array.from({ length: 100 }, (_, place) => toIp(`10.99.2.${place + 1}`));
  await macs.learn('eth0', peers, peers);
  expect(macs.isOutdated).toBe(true);
  await macs.learn('eth0', peers, peers);
  expect(macs.isOutdated).toBe(false);
});

test('an event during a read leaves the MACs outdated until the next read', async () => {
  const learning = macs.learn('eth0', [peer], [peer]);
  macs.learnInMs({ kind: 'mac', iface: 'eth0', ip: peer, mac: localMac(Buffer.alloc(6, 2)) });
  await learning;
  expect(macs.isOutdated).toBe(true);
  await macs.learn('eth0', [peer], [peer]);
  expect(macs.isOutdated).toBe(false);
});
