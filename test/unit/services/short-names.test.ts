/**
 * The rules for short names in docs/guides/dns.md, over generated hosts, projects and senders. The expected result is computed from
 * the generated containers alone; the actual one from what each host's agent would announce about them.
 */
import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { ipAdd } from '../../../src/lib/net/ip.ts';
import { ownedNamesOf } from '../../../src/services/catalog/local/owned-names.ts';
import { published } from '../../../src/services/catalog/local/published.ts';
import { LocalProjectNames } from '../../../src/services/dns/local-project-names.ts';
import { Directory } from '../../../src/services/dns/resolve/directory.ts';
import type { Meaning, Scope } from '../../../src/services/dns/resolve/lookup.ts';
import {
  resolveShort,
  resolveShortForHost,
  targetsCommonToAll,
} from '../../../src/services/dns/resolve/network-lookup.ts';
import { addressesOf } from '../../../src/services/dns/resolve/target.ts';
import { host, locals } from '../../support/samples/services.ts';

const SERVICES = ['db', 'web', 'cache'];
const RUNS = { numRuns: process.env['TSFLANNEL_TEST_LONG'] === '1' ? 50_000 : 1_500 };

const container = fc.record({
  /** Host 0 sends the queries. */
  host: fc.constantFrom(0, 0, 1, 2),
  project: fc.constantFrom('prod', 'staging', null),
  service: fc.constantFrom(...SERVICES),
  phase: fc.constantFrom('running', 'running', 'running', 'stopped', 'just removed', 'long removed'),
  network: fc.constantFrom('tsflannel', 'tsflannel', 'tsflannel', 'private'),
  dependsOn: fc.option(fc.constantFrom(...SERVICES), { freq: 2 }),
  servesDns: fc.constantFrom(false, false, false, false, true),
});
const world = fc.record({
  containers: fc.array(container, { minLength: 1, maxLength: 9, size: 'max' }).map((all) =>
    all.map((each, place) => ({
      ...each,
      name: `c${place}`,
      address: `10.5.${each.host + 1}.${place + 2}`,
    })),
  ),
  /** Whether the subnet of host 0 is on docker0, where Docker has no names of its own. */
  onDocker0: fc.boolean(),
  allowsCrossProject: fc.boolean(),
  asked: fc.constantFrom(...SERVICES),
});
type World = typeof world extends fc.Arbitrary<infer T> ? T : never;
type Generated = World['containers'][number];

const exists = ({ phase }: Generated): boolean => phase === 'running' || phase === 'stopped';
const isAttached = ({ network }: Generated): boolean => network === 'tsflannel';

/** What the table says: the addresses, or null where the name is left to the resolver. */
function expected(
  { containers, onDocker0, allowsCrossProject, asked }: World,
  sender: Generated,
): readonly string[] | null {
  if (!isAttached(sender) || sender.servesDns) return null;
  const targets = containers.filter(
    (each) => each.phase === 'running' && isAttached(each) && each.service === asked,
  );
  const ofProject = containers.filter(({ project }) => project !== null && project === sender.project);
  // A host knows a project only if it has had a container of it on the network.
  const known = ofProject.filter(({ host }) =>
    ofProject.some((each) => each.host === host && isAttached(each)),
  );
  if (known.some(({ service, dependsOn }) => service === asked || dependsOn === asked)) {
    const own = targets.filter(({ project }) => project === sender.project);
    const here = own.filter(({ host }) => host === 0);
    const wasHere = ofProject.some(
      (each) => each.host === 0 && each.service === asked && each.phase !== 'long removed',
    );
    return (wasHere && (!onDocker0 || here.length === 0) ? here : own).map(({ address }) => address);
  }
  if (targets.length === 0) return null;
  const projects = new Set(targets.map(({ project }) => project));
  const crosses = sender.project !== null && !projects.has(null);
  return projects.size > 1 || (crosses && !allowsCrossProject) ? [] : targets.map(({ address }) => address);
}

/** Lets all containers run, then removes some a minute ago and some a second ago. */
function simulate({ containers, onDocker0, allowsCrossProject }: World) {
  const localProjectNames = new LocalProjectNames();
  const hosts = [0, 1, 2].map((number) => {
    const see = (isThere: (each: Generated) => boolean, hasStopped: boolean) =>
      locals(
        ...containers
          .filter((each) => each.host === number && isThere(each))
          .map((each) => ({
            name: each.name,
            ...(each.project !== null && { project: each.project }),
            service: each.service,
            network: isAttached(each) && number === 0 && onDocker0 ? 'bridge' : each.network,
            ...(isAttached(each) && { address: each.address.replace(/\.\d\.(\d+)$/, '.1.$1') }),
            state: hasStopped && each.phase === 'stopped' ? ('stopped' as const) : ('running' as const),
            labels: {
              'com.docker.compose.depends_on': each.dependsOn
                ? `${each.dependsOn}:service_started:false`
                : '',
            },
            details: { exposedPorts: each.servesDns ? ['53/udp'] : [] },
          })),
      );
    const past = [see(() => true, false), see(({ phase }) => phase !== 'long removed', true)];
    const now = see(exists, true);
    const ownedNames = [...past, now].reduce<readonly string[]>(
      (before, seen) => ownedNamesOf(before, seen, []),
      [],
    );
    if (number === 0)
      for (const [place, atMs] of [0, 1_000, 60_000].entries())
        localProjectNames.update(past[place] ?? now, atMs);
    const moved = published(now).map((each) => ({
      ...each,
      addresses: each.addresses.map((ip) => ipAdd(ip, 256 * number)),
    }));
    return { now, named: host(`host-${number}`, moved, { ownedNames, isOwn: number === 0 }) };
  });
  const scope: Scope = {
    directory: new Directory(hosts.map(({ named }) => named)),
    isLocal: (service) => localProjectNames.has(service, 61_000),
    allowsCrossProject,
  };
  const senders = (hosts[0]?.now ?? [])
    .filter(({ isRunning }) => isRunning)
    .flatMap((client) =>
      containers.filter(({ name }) => name === client.name).map((generated) => ({ client, generated })),
    );
  return { scope, senders };
}

const sorted = (meaning: Meaning): readonly string[] | null =>
  meaning?.flatMap(addressesOf).toSorted() ?? null;

test("a container's short-name query is resolved according to the table of rules", async () => {
  const seen = new Set<string>();
  await fc.assert(
    fc.property(world, (generated) => {
      const { scope, senders } = simulate(generated);
      for (const { client, generated: sender } of senders) {
        const wanted = expected(generated, sender)?.toSorted() ?? null;
        expect(sorted(resolveShort(scope, client, generated.asked)), client.name).toEqual(wanted);
        seen.add(wanted === null ? 'resolver' : `${Math.min(2, wanted.length)} addresses`);
      }
    }),
    RUNS,
  );
  expect([...seen].sort()).toEqual(['0 addresses', '1 addresses', '2 addresses', 'resolver']);
});

test('a DNS query from an unknown sender gets only addresses that every local container would get', async () => {
  await fc.assert(
    fc.property(world, (generated) => {
      const { scope, senders } = simulate(generated);
      const [first, ...others] = senders.map((sender) => expected(generated, sender.generated) ?? []);
      const harmless = (first ?? []).filter((address) => others.every((each) => each.includes(address)));
      const got = targetsCommonToAll(
        senders.map(({ client }) => resolveShort(scope, client, generated.asked)),
      );
      expect(sorted(got) ?? []).toEqual(harmless.toSorted());
    }),
    RUNS,
  );
});

test("a host process resolves a short name to one project's containers, preferring a local project", async () => {
  await fc.assert(
    fc.property(world, (generated) => {
      const { scope, senders } = simulate(generated);
      const got =
        sorted(
          resolveShortForHost(
            scope,
            senders.map(({ client }) => client),
            generated.asked,
          ),
        ) ?? [];
      const projects = new Set(
        generated.containers.filter(({ address }) => got.includes(address)).map(({ project }) => project),
      );
      expect(projects.size).toBeLessThanOrEqual(1);
      for (const { generated: sender } of senders)
        if (
          sender.project !== null &&
          isAttached(sender) &&
          [sender.service, sender.dependsOn].includes(generated.asked)
        )
          expect([...projects].filter((project) => project !== sender.project)).toEqual([]);
    }),
    RUNS,
  );
});
