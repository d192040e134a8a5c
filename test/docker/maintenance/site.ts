/** A cluster of three servers on one LAN, each with another version of Docker. */
import { join } from 'node:path';
import { expect } from 'vitest';
import { ENGINES } from '../../support/docker/docker-engine.ts';
import { becomes, passes } from '../../support/eventually.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { History } from './history.ts';
import { type Instance, isInService, LOOKUPS, type Lookup, PROJECTS, type Tenant } from './records.ts';
import { Server } from './server.ts';

/** An agent retries a failed disk with a growing pause. */
const RECOVERY_MS = 120_000;

export interface Site {
  readonly servers: readonly Server[];
  readonly voters: readonly Server[];
  readonly history: History;
}

export async function createSite(lab: Lab, voterCount: number, release: string | undefined): Promise<Site> {
  const lan = await lab.l2('lan');
  await lan.ip(`address add 10.99.1.1/24 dev ${lan.bridge}`);
  const history = new History(join(lab.directory, 'records'));
  const servers = await Promise.all(
    ENGINES.slice(-3).map(async (engine, place) => {
      const address = `10.99.1.${11 + place}/24`;
      const host = await lab.host('abc'.charAt(place), { l2: lan, address, gateway: '10.99.1.1' });
      const server = await Server.create(host, lan, history);
      await server.install(engine, release);
      return server;
    }),
  );
  const site = { servers, voters: servers.slice(0, voterCount), history };
  await formCluster(site);
  await Promise.all(servers.map((server) => server.deploy()));
  await recovered(site, 0);
  return site;
}

async function formCluster({ servers, voters }: Site): Promise<void> {
  const [first, ...others] = servers.map(({ root }) => root);
  if (first === undefined) throw new Error('a cluster has at least one host');
  const output = await first.shell('tsflannel init --docker');
  const token = /tsf1\.\S+/.exec(output)?.[0];
  const role = voters.length === 1 ? '--learner' : '';
  for (const root of others)
    await root.shell(`tsflannel join ${token} ${first.host.address} --docker ${role}`);
  await first.shell('tsflannel network create shop --share-labels traefik --timeout 60s');
  await first.shell('tsflannel network create vault --policy enforce --timeout 60s');
}

/**
 * Resolves when, since a time, every client has reached every replica by every lookup, and every tenant its own
 * project. A cluster that avoids wrong responses by listing or permitting nothing fails here.
 */
export async function connected(site: Site, sinceMs: number): Promise<void> {
  const reachesAll = async (): Promise<void> =>
    expect([...unreached(site, sinceMs), ...unreachedTenants(site, sinceMs)]).toEqual([]);
  await passes('all replicas get requests', reachesAll, RECOVERY_MS);
}

/** Like `connected`, and all hosts have a leader. */
export async function recovered(site: Site, sinceMs: number): Promise<void> {
  await connected(site, sinceMs);
  for (const server of site.servers) {
    const raft = { voters: site.voters.length, leader: expect.anything() };
    await becomes(`the status of ${server.name}`, () => server.status(), { raft }, RECOVERY_MS);
  }
}

function unreachedTenants({ servers, history }: Site, sinceMs: number): readonly string[] {
  const route = (client: Tenant, server: Tenant): string =>
    `from ${client.project} on ${client.host} to ${server.project} on ${server.host}`;
  const missing = new Set<string>();
  for (const project of PROJECTS) {
    const tenants = servers.map(({ name }) => ({ project, host: name }));
    for (const client of tenants)
      for (const server of tenants) if (client !== server) missing.add(route(client, server));
  }
  for (const { client, server, startMs } of history.attempts())
    if (startMs >= sinceMs && server !== null) missing.delete(route(client, server));
  return [...missing];
}

function unreached({ servers, history }: Site, sinceMs: number): readonly string[] {
  const route = (client: string, lookup: Lookup, { application, host }: Instance): string =>
    `from ${client} by ${lookup} to ${application} on ${host}`;
  const missing = new Set<string>();
  for (const instance of servers.flatMap((server) => server.instances())) {
    const lookups = LOOKUPS.filter((lookup) => lookup !== 'service' || isInService(instance));
    for (const { name } of servers) for (const lookup of lookups) missing.add(route(name, lookup, instance));
  }
  for (const { host, lookup, application, responder, startMs } of history.requests())
    if (startMs >= sinceMs && responder?.application === application)
      missing.delete(route(host, lookup, responder));
  return [...missing];
}
