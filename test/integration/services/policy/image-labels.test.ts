/** The labels that a container has only from its image claim no project, and permit no further clients. */
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { becomes } from '../../../support/eventually.ts';
import { useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';

type Labels = Readonly<Record<string, string>>;

const ALLOW_FROM = 'io.tsflannel.allow-from';
const ONE_OFF = 'com.docker.compose.oneoff';
const SHOP_WEB = { 'com.docker.compose.project': 'shop', 'com.docker.compose.service': 'web' };
const COMMITTED = { ...SHOP_WEB, [ONE_OFF]: 'False' };

let a: TestHost;
let images = 0;

useCluster(['a'], async (hosts) => {
  ({ a } = hosts);
  await a.text('network create web --policy enforce');
});

/** Runs a container, and returns its identity and whether `status` names it. An image of null has been deleted. */
async function run(ofImage: Labels | null, own: Labels) {
  const name = `box${++images}`;
  const image = `sha256:${String(images).padStart(64, '0')}`;
  if (ofImage !== null)
    a.docker.answers.set(`/images/${image}/json`, (response) =>
      response.end(JSON.stringify({ Config: { Labels: ofImage } })),
    );
  await a.runContainer(name, {
    networks: ['web'],
    labels: { ...ofImage, ...own },
    inspection: { Image: image },
  });
  return reader(name);
}

function reader(name: string) {
  return async () => ({
    ...a.agent.extras.services?.catalog.own?.identities.find((identity) => identity.name === name),
    isReported: (await a.problems()).some(
      ({ code, text }) => code === 'image-label-ignored' && new RegExp(`\\b${name}\\b`).test(text),
    ),
  });
}

test.each<[string, Labels | null, Labels, string | null, boolean]>([
  ['only its image names one', SHOP_WEB, {}, null, true],
  ['its image imitates Compose', COMMITTED, {}, null, true],
  ['the advice was followed', COMMITTED, { [ONE_OFF]: 'false' }, 'shop', false],
  [
    'Compose has created it from such an image',
    COMMITTED,
    { 'com.docker.compose.image': 'id' },
    'shop',
    false,
  ],
  ['Compose has built its image', { ...SHOP_WEB, 'com.docker.compose.version': '2.40.0' }, {}, null, false],
  ['the user has set the labels', {}, SHOP_WEB, 'shop', false],
  ['its image has been deleted', null, SHOP_WEB, 'shop', false],
])("a container's project if %s", async (_, ofImage, own, project, isReported) => {
  await becomes('the identity', await run(ofImage, own), expect.objectContaining({ project, isReported }));
});

test.each<[string, Labels, readonly string[], boolean]>([
  ['*/*:80, blog/web, /backup, api:53/udp', {}, ['*:80', 'api:53/udp'], true],
  ['api:5432, shop/worker', {}, ['api:5432', 'shop/worker'], false],
  ['blog/web', { [ALLOW_FROM]: 'blog/web,' }, ['blog/web'], false],
])(
  'an image with allow-from "%s" and the labels %j permits %j',
  async (value, own, allowFrom, isReported) => {
    const read = await run({ [ALLOW_FROM]: value }, { ...COMMITTED, ...own });
    await becomes('the identity', read, expect.objectContaining({ allowFrom, isReported }));
  },
);

describe('when the images are gone', () => {
  const FOREIGN_CLIENTS = { [ALLOW_FROM]: '/intruder, api' };
  const file = (): string => join(a.dataDir, 'image-labels.json');

  /** Runs containers that look the same, of which only the second of each pair has set its labels itself. */
  async function runPairs() {
    const readers = [
      await run(FOREIGN_CLIENTS, COMMITTED),
      await run({}, { ...COMMITTED, ...FOREIGN_CLIENTS }),
      await run(COMMITTED, {}),
      await run({}, COMMITTED),
    ];
    const names = (await Promise.all(readers.map((read) => read()))).map(({ name }) => name ?? '');
    const areAsBefore = () =>
      becomes('the identities', () => Promise.all(readers.map((read) => read())), [
        expect.objectContaining({ allowFrom: ['api'], isReported: true }),
        expect.objectContaining({ allowFrom: ['/intruder', 'api'], isReported: false }),
        expect.objectContaining({ project: null, isReported: true }),
        expect.objectContaining({ project: 'shop', isReported: false }),
      ]);
    await areAsBefore();
    return { names, areAsBefore };
  }

  /** Deletes all images while no agent runs. */
  async function restartWithoutImages(meanwhile: () => unknown): Promise<void> {
    await a.agent.extras.services?.flushPolicies();
    await a.stop();
    a.docker.answers.clear();
    await meanwhile();
    await a.start();
  }

  test('the stored verdicts hold, also for containers that the log lacks, and beside unknown fields', async () => {
    const { names, areAsBefore } = await runPairs();
    await restartWithoutImages(() => {
      const { containers } = JSON.parse(readFileSync(file(), 'utf8'));
      const extended = containers.map((verdict: object) => ({ ...verdict, later: 1 }));
      writeFileSync(file(), JSON.stringify({ containers: extended, later: 1 }));
    });
    await areAsBefore();

    const running = a.docker.containers;
    a.docker.containers = running.map((each) => ({ ...each, running: false }));
    await a.agent.extras.engine.refresh();
    const logged = () => a.agent.cluster.replica?.state?.identities.get(a.agent.cluster.nodeId) ?? [];
    await becomes('the logged identities', () => logged().filter(({ name }) => names.includes(name)), []);
    await restartWithoutImages(() => {
      a.docker.containers = running;
    });
    await areAsBefore();
  });

  test('a container without a verdict, as at the upgrade, keeps what the log has', async () => {
    const { areAsBefore } = await runPairs();
    await restartWithoutImages(() => rmSync(file()));
    await areAsBefore();
  });

  test("a container that was never seen keeps its project, and permits only that project's clients", async () => {
    const read = await run(null, { ...COMMITTED, ...FOREIGN_CLIENTS });
    const narrowed = { project: 'shop', allowFrom: ['api'], isReported: true };
    await becomes('the identity', read, expect.objectContaining(narrowed));
    const isExplained = async () =>
      (await a.problems()).some(({ text }) => text.includes(`box${images}`) && text.includes(' is gone'));
    await becomes('whether status gives the reason', isExplained, true);
  });

  test('a failed inspection changes no verdict', async () => {
    const { names, areAsBefore } = await runPairs();
    const { engine } = a.agent.extras;
    const failing = () => engine.containers.filter(({ name }) => names.includes(name));
    for (const { id } of failing())
      a.docker.answers.set(`/containers/${id}/json`, (response) => response.writeHead(500).end('{}'));
    engine.noteLostEvents();
    await becomes('the details', () => failing().map(({ details }) => details), [null, null, null, null]);
    await areAsBefore();
  });

  test('the file goes with the last container that needs it', async () => {
    await run({}, FOREIGN_CLIENTS);
    await becomes('whether the file exists', () => existsSync(file()), true);
    for (const { name } of a.docker.running) a.docker.removeContainer(name);
    await becomes('whether the file exists', () => existsSync(file()), false);
  });
});
