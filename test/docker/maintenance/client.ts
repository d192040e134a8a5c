/**
 * The client on each host: `client.js HOST`. It sends requests to both applications by each kind of lookup,
 * at a steady rate and each on a new connection, and records who responded. It caches only service addresses.
 */
import { Resolver } from 'node:dns/promises';
import { once } from 'node:events';
import { openSync, writeSync } from 'node:fs';
import { get, type IncomingMessage } from 'node:http';
import { connect } from 'node:net';
import { json, text } from 'node:stream/consumers';
import { setTimeout as delay } from 'node:timers/promises';
import {
  APPLICATIONS,
  type Application,
  type Instance,
  LOOKUPS,
  type Lookup,
  nowMs,
  PORT,
  type Request,
} from './records.ts';

const INTERVAL_MS = 200;
const LOOKUP_MS = 3_000;
/** Allows one repeated SYN. */
const RESPONSE_MS = 1_500;
const RECONNECT_MS = 100;

interface ListedContainer {
  readonly Labels: Readonly<Record<string, string>>;
  readonly NetworkSettings: { readonly Networks: { readonly shop: { readonly IPAddress: string } } };
}

const host = process.argv[2] ?? '';
const records = openSync('/records/requests', 'a');
const resolver = new Resolver({ timeout: LOOKUP_MS, tries: 1 });
const serviceAddresses = new Map<Application, readonly string[]>();
/** Empty while the discovery socket is not connected. */
let discovered: readonly ListedContainer[] = [];

async function callDiscovery(path: string): Promise<IncomingMessage> {
  const [response] = await once(
    get({ socketPath: '/discovery/docker.sock', path, agent: false }),
    'response',
  );
  if (response.statusCode === 200) return response;
  response.destroy();
  throw new Error(`${path}: status ${response.statusCode}`);
}

async function listContainers(): Promise<void> {
  discovered = (await json(await callDiscovery('/containers/json'))) as ListedContainer[];
}

/** As Traefik does, lists the containers again only after an event. */
async function followEvents(): Promise<void> {
  const events = await callDiscovery('/events');
  try {
    await listContainers();
    for await (const _ of events) await listContainers();
  } finally {
    events.destroy();
    discovered = [];
  }
}

async function addressesOf(application: Application, lookup: Lookup): Promise<readonly string[]> {
  switch (lookup) {
    case 'service': {
      const addresses =
        serviceAddresses.get(application) ?? (await resolver.resolve4(`${application}-service`));
      serviceAddresses.set(application, addresses);
      return addresses;
    }
    case 'dns':
      return await resolver.resolve4(`${application}.shop.tsflannel.internal`);
    case 'discovery':
      return discovered
        .filter(({ Labels }) => Labels['traefik.application'] === application)
        .map(({ NetworkSettings }) => NetworkSettings.Networks.shop.IPAddress);
  }
}

async function responderAt(address: string): Promise<Instance> {
  const socket = connect({ host: address, port: PORT, signal: AbortSignal.timeout(RESPONSE_MS) });
  socket.write('GET /instance HTTP/1.0\r\n\r\n');
  const response = await text(socket);
  return JSON.parse(response.slice(response.indexOf('{')));
}

async function send(application: Application, lookup: Lookup, round: number): Promise<void> {
  const startMs = nowMs();
  const found = await addressesOf(application, lookup).catch(() => []);
  const addresses = found.toSorted();
  const address = addresses[round % addresses.length];
  const responder = address === undefined ? null : await responderAt(address).catch(() => null);
  const request: Request = { host, application, lookup, startMs, addresses, responder };
  writeSync(records, `${JSON.stringify(request)}\n`);
}

process.on('SIGTERM', () => process.exit());
let rounds = 0;
setInterval(() => {
  rounds += 1;
  for (const application of APPLICATIONS)
    for (const lookup of LOOKUPS) void send(application, lookup, rounds);
}, INTERVAL_MS);
for (;;) {
  // The failed requests record that the socket was unavailable.
  await followEvents().catch(() => undefined);
  await delay(RECONNECT_MS);
}
