import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { subnetsOf } from '../../../../src/cluster/state/leases/lease.ts';
import type { VaryingPeer } from '../../../../src/dataplane/firewall/drivers/observed-file.ts';
import { PeerMacs } from '../../../../src/dataplane/firewall/peer-macs.ts';
import { type Cidr, cidrBase } from '../../../../src/lib/net/cidr.ts';
import { ipToBytes, toIp } from '../../../../src/lib/net/ip.ts';
import { localMac, type Mac, macToBytes } from '../../../../src/lib/net/mac.ts';
import type { ActualRoute } from '../../../../src/linux/kernel.ts';
import { lease, networkConfig } from '../../../support/samples/leases.ts';

const [peer, gateway] = [toIp('10.99.1.11'), toIp('10.99.1.1')];
const holder = lease({ number: 2, address: peer }, networkConfig({ Type: 'host-gw' }).Backend);
const [mac, second, ofGateway] = [1, 2, 3].map((byte) => localMac(Buffer.alloc(6, byte))) as [Mac, Mac, Mac];
const silent = new Set([peer]);
const none = new Set<never>();
/** What the main table and the named networks accept from the peer; null for any MAC. */
const CHECKED = [mac, mac];
const WATCHED = [null, mac];
const OPEN = [null, null];

let macs: PeerMacs;
let stored: readonly VaryingPeer[];
/** The MAC that ARP gives for the peer. */
let resolved: Mac;
/** The MACs that the firewall has on record for the peer. */
let seen: readonly Mac[];

const learn = (): Promise<void> => macs.learn('eth0', [peer], [peer]);
const accepted = (): readonly unknown[] => [macs.known.get(peer), macs.confirmed.get(peer)];

/** Replaces `macs`, as a new process does. */
async function start(): Promise<void> {
  const base = ipToBytes(cidrBase(subnetsOf(holder)[0] as Cidr));
  const element = (from: Mac) => ({
    key: Buffer.of(...macToBytes(from), 0, 0, ...base),
    packets: 1,
    expiresMs: 1,
  });
  macs = new PeerMacs(
    {
      watchMacsOn: () => undefined,
      neighboursOn: async () =>
        new Map([
          [peer, resolved],
          [gateway, ofGateway],
        ]),
      defaultRoutes: async () => [{ iface: 'eth0', via: gateway } as ActualRoute],
    },
    {
      readObserved: async () => ({ varyingPeers: stored }),
      storeObserved: async ({ varyingPeers: peers = [] }) => {
        stored = peers;
      },
    },
    { readExpiringElements: ({ set }) => (set === 'tsf-seen-macs-24' ? seen.map(element) : null) },
  );
  macs.setPeers([holder], undefined);
  await learn();
}

async function restart(): Promise<void> {
  await macs.save();
  await start();
}

/** Lets the peer send from these MACs for some seconds, and returns what is accepted then. */
async function afterSending(from: readonly Mac[], seconds = 0): Promise<readonly unknown[]> {
  seen = from;
  await macs.review('eth0');
  for (let count = 0; count < seconds; count++) {
    vi.advanceTimersByTime(1_000);
    await macs.review('eth0');
  }
  return accepted();
}

function outage(): void {
  macs.setUnresponsive(silent);
  macs.setUnresponsive(none);
}

beforeEach(async () => {
  vi.useFakeTimers({ toFake: ['performance'] });
  [stored, resolved, seen] = [[], mac, []];
  await start();
});
afterEach(() => vi.useRealTimers());

test('a peer is watched for as long as its direct path is dead', async () => {
  expect(accepted()).toEqual(CHECKED);
  expect(macs.setUnresponsive(silent)).toBe(true);
  expect(macs.setUnresponsive(silent)).toBe(false);
  expect(await afterSending([mac, second], 300)).toEqual(WATCHED);
  expect([macs.watched, macs.needsReview]).toEqual([silent, false]);
});

describe('after an outage', () => {
  beforeEach(outage);

  test.each([
    { from: [mac], seconds: 0, expected: CHECKED, outcome: 'its own MAC bring the check back at once' },
    { from: [second], seconds: 0, expected: OPEN, outcome: 'another MAC open named networks at once' },
    { from: [mac, second], seconds: 0, expected: OPEN, outcome: 'its own MAC and another keep any accepted' },
    {
      from: [mac, ofGateway],
      seconds: 0,
      expected: CHECKED,
      outcome: 'a router beside its own prove nothing',
    },
    { from: [ofGateway], seconds: 5, expected: WATCHED, outcome: "a router alone wait for the peer's own" },
    { from: [ofGateway], seconds: 15, expected: OPEN, outcome: 'a router alone count in the end' },
  ])('packets from $outcome', async ({ from, seconds, expected }) => {
    expect(await afterSending(from, seconds)).toEqual(expected);
  });

  test('a peer that sends nothing is checked again after two minutes', async () => {
    expect(await afterSending([], 119)).toEqual(WATCHED);
    expect(await afterSending([], 1)).toEqual(CHECKED);
    expect(macs.needsReview).toBe(false);
  });

  test('a peer that was seen with another MAC stays accepted from any, until its lease goes', async () => {
    await afterSending([second]);
    await restart();
    outage();
    expect(await afterSending([mac], 300)).toEqual(OPEN);

    await macs.learn('eth0', [], []);
    await restart();
    expect(accepted()).toEqual(CHECKED);
  });

  test('a peer that announces the MAC that it was seen with is checked again', async () => {
    await afterSending([second]);
    macs.setBondMacs(new Map([[holder.nodeId, [mac, second]]]));
    await learn();
    expect(await afterSending([mac, second], 29)).toEqual(OPEN);
    expect(await afterSending([mac, second], 1)).toEqual(CHECKED);
  });

  test('the MAC of a new card is not taken for a second one before it is learned', async () => {
    resolved = second;
    expect(await afterSending([second])).toEqual(WATCHED);
    await learn();
    expect(await afterSending([second], 30)).toEqual([second, second]);
  });
});

describe('when ARP gives a new MAC', () => {
  beforeEach(async () => {
    resolved = second;
    await learn();
  });

  test('a peer that goes on sending from the former one is never dropped', async () => {
    expect(await afterSending([mac], 5)).toEqual([null, second]);
    expect(macs.further.get(peer)).toEqual([mac]);
    expect(await afterSending([mac], 10)).toEqual(OPEN);
  });

  test("a replaced card's MAC is no longer accepted after 30 seconds", async () => {
    await afterSending([mac, second], 10);
    expect(await afterSending([second], 20)).toEqual([second, second]);
    expect(macs.further.size).toBe(0);
  });
});

describe('a finding that 2.0.0 has stored', () => {
  beforeEach(async () => {
    stored = [{ address: peer, isCertain: true }];
    await start();
  });

  test('holds across a restart, and is dropped after 30 seconds with only the known MAC', async () => {
    await afterSending([mac], 29);
    await restart();
    expect(await afterSending([mac], 29)).toEqual(OPEN);
    expect(await afterSending([mac], 1)).toEqual(CHECKED);
    await macs.save();
    expect(stored).toEqual([]);
  });

  test('is kept for a bond that changes cards only after a while', async () => {
    await afterSending([mac], 25);
    await afterSending([second]);
    expect(await afterSending([mac], 300)).toEqual(OPEN);
  });

  test('does not open named networks if it was uncertain', async () => {
    stored = [{ address: peer, isCertain: false }];
    await start();
    expect(accepted()).toEqual(WATCHED);
  });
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
