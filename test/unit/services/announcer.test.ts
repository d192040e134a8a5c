/** The announcer against the real state machine. */

import { once } from 'node:events';
import { expect, onTestFinished, test, vi } from 'vitest';
import { checkedBytes } from '../../../src/cluster/leader/leader.ts';
import { BASE_LEVEL, type Proposal } from '../../../src/cluster/state/command.ts';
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

function announce(own: HostNames, services: readonly ServiceId[] = []) {
  const replica = cluster(1, { featureLevel: BASE_LEVEL });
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
  const quorum = { isLost: false };
  const propose = async (proposal: Proposal, signal: AbortSignal) => {
    if (quorum.isLost) await once(signal, 'abort');
    signal.throwIfAborted();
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
    const { names, services } = replica.state;
    return { containers: names.get(node(1)), ownedNames: services.get(node(1)) };
  };
  const change = (containers: HostNames['containers']): void => {
    catalog = { ...catalog, own: { ...EMPTY_LIST, containers } };
    announcer.update(catalog);
  };
  return { announcer, change, quorum, recorded, replica };
}

test('Compose projects are announced', async () => {
  const { recorded } = announce({ containers: [DB], ownedNames: ['db.shop'] });
  await vi.waitFor(() => expect(recorded()).toEqual({ containers: [DB], ownedNames: ['db.shop'] }), 10_000);
});

const BACKEND = { network: '00000000aa', name: 'backend' };
const API = named('shop-api-1 api', '10.6.1.2', { project: 'shop', network: BACKEND.network });

test('a service gets its address and replicas', async () => {
  const containers = [{ ...API, service: 'backend' }];
  const { recorded, replica } = announce({ containers, ownedNames: [] }, [BACKEND]);
  await vi.waitFor(() => {
    expect(replica.state.serviceAddresses).toMatchObject([{ ...BACKEND, unusedSince: null }]);
  }, 10_000);
  expect(recorded()).toEqual({ containers });
});

test('an alias with a dot is announced', async () => {
  const aliased = { ...DB, aliases: ['db.example.org'] };
  const { recorded } = announce({ containers: [aliased], ownedNames: [] });
  await vi.waitFor(() => expect(recorded()).toEqual({ containers: [aliased] }), 10_000);
});

test('a crash loop writes no entries after its first restart, and its end is announced without an event', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const { change, recorded, replica } = announce({ containers: [DB], ownedNames: [] });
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
  const host = announce({ containers: [DB], ownedNames: [] });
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
