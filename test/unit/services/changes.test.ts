/** What is computed from a change equals what is computed from nothing, and leaves the rest alone. */
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { missingFrom, SetUnion } from '../../../src/lib/collections/set-union.ts';
import type { Catalog } from '../../../src/services/catalog/catalog.ts';
import { isPermitted, PING } from '../../../src/services/catalog/permissions.ts';
import { type NameSelection, selectNames } from '../../../src/services/dns/intercept/name-selection.ts';
import { Directory } from '../../../src/services/dns/resolve/directory.ts';
import { Usage } from '../../../src/services/dns/usage.ts';
import { networksWithPeers, policyNetworks } from '../../../src/services/policy/policy-networks.ts';
import { anyChange, ChangingShop } from '../../support/samples/changing-shop.ts';
import { host, locals, named } from '../../support/samples/services.ts';
import { interceptedNames } from './intercepted-names.ts';

const RUNS = {
  numRuns: process.env['TSFLANNEL_TEST_LONG'] === '1' ? 1_000 : 20,
};
const API = { kind: 'start', host: 1, slot: 2, project: 'shop', role: 'api' } as const;

function namesOf({ hosts, settings, services, local }: Catalog, usage: Usage, previous?: NameSelection) {
  return selectNames(new Directory(hosts, settings.networks.named, services), local ?? [], usage, previous);
}

test('after any changes and lookups, services and names equal those of a fresh start', async () => {
  const step = fc.record({
    change: anyChange,
    outcome: fc.constantFrom('answered', 'passedOn', 'askedUpstream', 'external'),
    name: fc.constantFrom('db', 'front', 'back'),
  });
  const property = fc.property(fc.array(step, { minLength: 15 }), (steps) => {
    const shop = new ChangingShop();
    const usage = new Usage();
    let selection: NameSelection | undefined;
    for (const { change, outcome, name } of steps) {
      if (!usage[outcome].set(name, true)) usage[outcome].delete(name);
      const catalog = shop.apply(change);
      const fresh = shop.fresh();
      selection = namesOf(catalog, usage, selection);
      expect(catalog.services).toEqual(fresh.services);
      const { shards, heldOn } = namesOf(fresh, usage);
      expect([selection.shards, selection.heldOn]).toEqual([shards, heldOn]);
    }
  });
  await fc.assert(property, RUNS);
});

test("a host's rules name exactly the remote containers that its own accept, or whose labels accept its own", async () => {
  const property = fc.property(fc.array(anyChange, { minLength: 15 }), (changes) => {
    const shop = new ChangingShop();
    for (const catalog of changes.map((change) => shop.apply(change))) {
      const [network] = policyNetworks(catalog);
      if (network === undefined || network.local.length === 0) continue;
      const peers = network.remote.filter((remote) =>
        network.local.some(
          (local) =>
            isPermitted(network, { client: remote, server: local, ...PING }) ||
            isPermitted({}, { client: local, server: remote, ...PING }),
        ),
      );
      expect(networksWithPeers(catalog)[0]?.remote).toEqual(peers);
    }
  });
  await fc.assert(property, RUNS);
});

test.each(['unknown', 'agent-gone', 'lost'] as const)(
  'the containers of a host that is %s keep their permissions',
  (liveness) => {
    const shop = new ChangingShop();
    shop.apply(API);
    shop.apply({ ...API, host: 2, role: 'db' });
    const catalog = shop.apply({ kind: 'liveness', host: 2, liveness });
    for (const networks of [policyNetworks(catalog), networksWithPeers(catalog)])
      expect(networks).toMatchObject([{ remote: [{ service: 'db' }] }]);
  },
);

test("a new container leaves other hosts' services and most shards of names untouched", () => {
  const shop = new ChangingShop();
  const before = shop.apply({ ...API, host: 2, service: 'back' });
  const after = shop.apply({ ...API, host: 3, role: 'db' });
  expect(before.services).toHaveLength(1);
  expect(after.services).toBe(before.services);
  const selection = namesOf(before, new Usage());
  const changed = missingFrom(selection.shards, namesOf(after, new Usage(), selection).shards);
  // Its name, its Compose service, its id and its address.
  expect(changed).toHaveLength(4);
});

test('a name is held if every local network has it, even on different hosts', () => {
  const networks = ['a', 'b'].map((id) => ({ id, name: id }));
  const hosts = networks.map(({ id }) => host(id, [named('db', '10.6.2.2', { network: id })]));
  const clients = networks.flatMap(({ id }) =>
    locals({ name: id }).map((client) => ({ ...client, isOnNetwork: false, networks: [id] })),
  );
  const graceWith = (count: number) =>
    interceptedNames(new Directory(hosts.slice(0, count), networks), clients, new Usage()).get('db');
  expect([graceWith(1), graceWith(2)]).toEqual(['delayed-for-containers', 'held']);
});

test('an item is missing from a union only if none of its parts has it', async () => {
  const parts = [[], [1], [1, 2], [2, 3], [4], [1, 4, 5]].map((items) => new Set(items));
  const union = fc.array(fc.constantFrom(...parts), { maxLength: 4 }).map((some) => new SetUnion(some));
  const property = fc.property(union, union, (other, items) => {
    const expected = [...new Set(items)].filter((item) => ![...other].includes(item)).sort();
    expect(missingFrom(other, items).toSorted()).toEqual(expected);
    expect(missingFrom([...other], [...items]).toSorted()).toEqual(expected);
  });
  await fc.assert(property, { ...RUNS, numRuns: 500 });
});
