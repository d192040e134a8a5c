/** Port ranges and confined projects, beside a voter with 0.4.0 and after its upgrade. */
import { afterAll, expect, test } from 'vitest';
import type { Applications } from '../../../src/api/applications.ts';
import { becomes, passes } from '../../support/eventually.ts';
import { executable } from '../../support/lab/agent.ts';
import { refuses, writeTools } from '../../support/lab/firewall-tools.ts';
import { type LightContainer, LightHost } from '../../support/lab/light-containers.ts';
import {
  type Peer,
  serve,
  surprises,
  TRAFFIC,
  type Traffic,
  type Trial,
} from '../../support/lab/reachability.ts';
import { exchange } from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { LEVEL_9_RELEASE } from '../../support/releases/releases.ts';
import { ALLOW_FROM, allHostsRespond, composeLabels } from '../../support/samples/restricted.ts';

const UPDATE = ['network', 'update', 'web', '--timeout=60s'];

const released = await unpackReleasedBuild(LEVEL_9_RELEASE);
afterAll(() => released[Symbol.asyncDispose]());

let older: LightHost;
let newer: LightHost;
let client: LightContainer;
let server: LightContainer;

useLab(async (lab) => {
  const l2 = await lab.l2('x');
  older = await LightHost.on(lab, await lab.host('a', { l2, address: '10.99.1.11/24' }));
  newer = await LightHost.on(lab, await lab.host('b', { l2, address: '10.99.1.12/24' }));
  older.agent.executable = released.executable;
  refuse('^never$');
  const { token } = await older.agent.init(['--iface', 'eth0']);
  await newer.agent.join(token, [older.agent.host.address], ['--learner']);
  await older.agent.json(['network', 'create', 'web', '--policy=enforce', '--timeout=60s']);
  client = await older.create('api', 'web', composeLabels('shop', 'api'));
  server = await newer.create('db', 'web', {
    ...composeLabels('shop', 'db'),
    [ALLOW_FROM]: 'api:80, api:5000-5432',
  });
  for (const namespace of [server.namespace, newer.agent.host]) await serve(namespace);
  older.start(client.entry);
  newer.start(server.entry);
});
afterAll(() => Promise.all([older, newer].map(({ engine }) => engine[Symbol.asyncDispose]())));

function refuse(pattern: string): void {
  writeTools(newer.agent.host.tools, {
    release: 'trixie',
    nft: [refuses(pattern, 'Error: not on this host')],
  });
}

async function comesToPermit(from: Peer, to: Trial['server'], permitted: readonly Traffic[]): Promise<void> {
  const trials = TRAFFIC.map((traffic) => ({
    client: from,
    server: to,
    traffic,
    passes: permitted.includes(traffic),
  }));
  await passes('the permissions', async () => expect(await surprises(trials)).toEqual([]));
}

async function problems(): Promise<string> {
  return (await newer.agent.status()).problems.map(({ text }) => text).join('\n');
}

test("a label's range waits for the older host, and its other entries work", async () => {
  await comesToPermit(client, server, ['80/tcp', 'ping']);
  await becomes('the problems', problems, /The port ranges in the label/);
});

test('the older host can read a denial by that label', async () => {
  const neighbour = await newer.create('cron', 'web', composeLabels('shop', 'cron'));
  newer.start(neighbour.entry);
  await comesToPermit(server, neighbour, ['ping']);
  await comesToPermit(neighbour, server, []);
  await passes('the denial is listed', async () => {
    const { denials } = await older.agent.json<Applications>(['connections']);
    expect(denials).toContainEqual(expect.objectContaining({ client: 'shop/cron', server: 'shop/db' }));
  });
});

test('the range works once the last host is upgraded', async () => {
  await exchange(older.agent, executable());
  await passes('the end of the warning', async () => expect(await problems()).not.toContain('port ranges'));
  await comesToPermit(client, server, ['80/tcp', '5432/tcp', 'ping']);
});

test('an exception takes a project and a range, and only with an enforced policy', async () => {
  const { address } = newer.agent.host;
  await older.agent.json([
    ...UPDATE,
    '--egress=internet',
    `--allow-to=shop=${address}:70-80,blog=${address}`,
  ]);
  await comesToPermit(server, { name: 'its host', address }, ['80/tcp']);
  expect((await older.agent.refused([...UPDATE, '--policy=open'])).text).toContain(
    'only with "--policy enforce"',
  );
});

test('the command and status say that the LAN is open until refused rules load', async () => {
  await newer.agent.stop();
  refuse('tsf-limit-');
  await newer.agent.agent();
  await allHostsRespond(older.agent, 'web');
  expect((await older.agent.refused([...UPDATE, '--egress-projects=shop'])).text).toContain(
    'the LAN is open',
  );
  await becomes('the problems', problems, /the LAN is open/);
  refuse('^never$');
  await passes('the rules load', async () => expect(await problems()).not.toContain('the LAN is open'));

  refuse('tsf-leaving-');
  await older.agent.refused([...UPDATE, '--no-allow-to']);
  await becomes('the problems', problems, /the LAN is open/);
});

test('only one network can list a project', async () => {
  const { code } = await older.agent.refused(['network', 'create', 'other', '--egress-projects=shop']);
  expect(code).toBe('project-already-listed');
});
