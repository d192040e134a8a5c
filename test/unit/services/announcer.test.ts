/** The announcer against the real state machine, behind a leader that raises the feature level only up to `supported`. */

import { once } from 'node:events';
import { expect, onTestFinished, test, vi } from 'vitest';
import { checkedBytes } from '../../../src/cluster/leader/leader.ts';
import { commandVersion, type Proposal } from '../../../src/cluster/state/command.ts';
import { EMPTY_LIST, type HostNames } from '../../../src/cluster/state/containers/host-list.ts';
import { toClusterTime } from '../../../src/cluster/state/leases/lease.ts';
import type { ServiceId } from '../../../src/cluster/state/networks/service-addresses.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { Announcer } from '../../../src/services/announce/announcer.ts';
import { NAME_ANNOUNCEMENT } from '../../../src/services/announce/name-announcement.ts';
import type { Catalog } from '../../../src/services/catalog/catalog.ts';
import { acquireCommand, cluster, node } from '../../support/samples/cluster-state.ts';
import { named } from '../../support/samples/services.ts';

const DB = named('shop-db-1 db', '10.5.1.2', { project: 'shop' });
const plain = ({ names, addresses }: typeof DB) => ({ names, addresses });

function announce(own: HostNames, supported: number, services: readonly ServiceId[] = []) {
  const replica = cluster(1);
  replica.expect('acquired', acquireCommand(1));
  for (const { network: id } of services)
    replica.expect('network-created', {
      kind: 'network-create',
      id,
      name: 'shop',
      range: toCidr('10.6.0.0/16'),
      internal: false,
    });
  const time = toClusterTime(0);
  if (services.length > 0) replica.apply({ kind: 'raise-level', featureLevel: 7, time });
  const quorum = { isLost: false };
  const propose = async (proposal: Proposal, signal: AbortSignal) => {
    if (quorum.isLost) await once(signal, 'abort');
    signal.throwIfAborted();
    const featureLevel = commandVersion(proposal);
    if (featureLevel <= supported) replica.apply({ kind: 'raise-level', featureLevel, time });
    checkedBytes({ ...proposal, time }, replica.state);
    announcer.update(catalog);
    return {
      kind: 'applied',
      result: replica.apply({ ...proposal, time }),
      index: replica.state.index,
    } as const;
  };
  const announcer: Announcer = new Announcer({
    nodeId: node(1),
    replica: () => ({ state: replica.state, propose, clusterTime: time }),
    announcement: NAME_ANNOUNCEMENT,
    exchangesLists: () => true,
    onError: (error) => expect.unreachable(String(error)),
  });
  onTestFinished(() => announcer[Symbol.asyncDispose]());
  const local = services.map(({ name, network }) => ({
    service: name,
    addresses: [],
    attachments: [{ network }],
  }));
  let catalog = {
    own: { ...EMPTY_LIST, ...own },
    local,
    hosts: [],
    settings: { hasDns: true },
  } as unknown as Catalog;
  announcer.update(catalog);
  const recorded = () => {
    const { featureLevel, names, services } = replica.state;
    return { featureLevel, containers: names.get(node(1)), ownedNames: services.get(node(1)) };
  };
  const change = (containers: HostNames['containers']): void => {
    catalog = { ...catalog, own: { ...EMPTY_LIST, containers } };
    announcer.update(catalog);
  };
  return { announcer, change, quorum, recorded, replica };
}

test('Compose projects are announced if all hosts support them', async () => {
  const { announcer, recorded } = announce({ containers: [DB], ownedNames: ['db.shop'] }, 7);
  await vi.waitFor(
    () => expect(recorded()).toEqual({ featureLevel: 7, containers: [DB], ownedNames: ['db.shop'] }),
    10_000,
  );
  expect(announcer.isWithholding).toBe(false);
});

test('only container names are announced while hosts are at feature level 6, and this is reported', async () => {
  const { announcer, recorded } = announce({ containers: [DB], ownedNames: ['db.shop'] }, 6);
  await vi.waitUntil(() => announcer.isWithholding, 10_000);
  expect(recorded()).toEqual({ featureLevel: 6, containers: [plain(DB)] });
});

test('the feature level stays at 6, which allows downgrades, while no container has a Compose project', async () => {
  const { recorded } = announce({ containers: [{ ...DB, project: null }], ownedNames: [] }, 7);
  await vi.waitUntil(() => recorded().containers !== undefined, 10_000);
  expect(recorded()).toEqual({ featureLevel: 6, containers: [plain(DB)] });
});

const BACKEND = { network: '00000000aa', name: 'backend' };
const API = named('shop-api-1 api', '10.6.1.2', { project: 'shop', network: BACKEND.network });

test('a service gets its address and replicas if all hosts support feature level 8', async () => {
  const containers = [{ ...API, service: 'backend' }];
  const { recorded, replica } = announce({ containers, ownedNames: [] }, 8, [BACKEND]);
  await vi.waitFor(() => {
    expect(replica.state.serviceAddresses).toMatchObject([{ ...BACKEND, unusedSince: null }]);
  }, 10_000);
  expect(recorded()).toEqual({ featureLevel: 8, containers });
});

test('beside hosts of feature level 7, a replica is announced as an ordinary container', async () => {
  const own = { containers: [{ ...API, service: 'backend' }], ownedNames: [] };
  const { announcer, recorded, replica } = announce(own, 7, [BACKEND]);
  await vi.waitFor(() => {
    expect([recorded(), announcer.isWithholding]).toEqual([{ featureLevel: 7, containers: [API] }, true]);
  }, 10_000);
  expect(replica.state.serviceAddresses).toEqual([]);
});

test.each([7, 8])(
  'an alias with a dot is announced only at feature level 8; hosts support %i',
  async (featureLevel) => {
    const aliased = { ...DB, aliases: ['db.example.org'] };
    const { announcer, recorded } = announce({ containers: [aliased], ownedNames: [] }, featureLevel);
    await vi.waitFor(() => {
      expect(recorded()).toEqual({ featureLevel, containers: [featureLevel === 8 ? aliased : DB] });
      expect(announcer.isWithholding).toBe(featureLevel === 7);
    }, 10_000);
  },
);

test('a crash loop writes no entries after its first restart, and its end is announced without an event', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const { change, recorded, replica } = announce({ containers: [DB], ownedNames: [] }, 7);
  const restart = async (): Promise<void> => {
    for (const containers of [[], [DB]]) {
      change(containers);
      await vi.advanceTimersByTimeAsync(1_000);
    }
  };
  await restart();
  const { index } = replica.state;
  await restart();
  await restart();
  expect(replica.state.index).toBe(index);

  change([]);
  await vi.advanceTimersByTimeAsync(8_000);
  expect(recorded().containers).toBeUndefined();
});

/** An announcer that holds the record of a container which has crashed for the second time. */
async function holding() {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const host = announce({ containers: [DB], ownedNames: [] }, 7);
  for (const containers of [[], [DB], []]) {
    host.change(containers);
    await vi.advanceTimersByTimeAsync(1_000);
  }
  expect(host.recorded().containers).toEqual([DB]);
  return host;
}

test('releasing the hold announces the end of a crashed container at once', async () => {
  const { announcer, recorded } = await holding();
  await announcer.releaseHold();
  expect(recorded().containers).toBeUndefined();
});

test('a stopping announcer announces the end of a crashed container', async () => {
  const { announcer, recorded } = await holding();
  await announcer.prepareStop();
  expect(recorded().containers).toBeUndefined();
});

test('without a quorum, a stopping announcer gives up its last announcement', async () => {
  const { announcer, quorum, recorded } = await holding();
  quorum.isLost = true;
  await Promise.all([announcer.prepareStop(), vi.advanceTimersByTimeAsync(400)]);
  expect(recorded().containers).toEqual([DB]);
});
