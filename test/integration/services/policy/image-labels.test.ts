/** The labels that a container has only from its image claim no project, and permit no further clients. */
import { expect, test } from 'vitest';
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
