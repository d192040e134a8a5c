/**
 * A registry on 127.0.0.1:5000 with the versions 1 and 2 of one image, which has its version in the variable VERSION. The
 * arguments are the tar file of its layer, and the version that every tag names.
 */
import { createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { gzipSync } from 'node:zlib';

const TYPE = 'application/vnd.docker';
const MANIFEST = `${TYPE}.distribution.manifest.v2+json`;
const [tarFile = '', latest = ''] = process.argv.slice(2);
const blobs = new Map<string, { readonly mediaType: string; readonly body: Buffer }>();

const digestOf = (body: Buffer): string => `sha256:${createHash('sha256').update(body).digest('hex')}`;
const json = (value: object): Buffer => Buffer.from(JSON.stringify(value));

/** Stores a blob, and returns its descriptor. */
function add(mediaType: string, body: Buffer): { mediaType: string; size: number; digest: string } {
  blobs.set(digestOf(body), { mediaType, body });
  return { mediaType, size: body.length, digest: digestOf(body) };
}

const tar = readFileSync(tarFile);
const layers = [add(`${TYPE}.image.rootfs.diff.tar.gzip`, gzipSync(tar))];
const manifests = [1, 2].map((version) => {
  const settings = {
    os: 'linux',
    architecture: process.arch.replace('x64', 'amd64'),
    config: { Env: [`VERSION=${version}`] },
    rootfs: { type: 'layers', diff_ids: [digestOf(tar)] },
  };
  const config = add(`${TYPE}.container.image.v1+json`, json(settings));
  return add(MANIFEST, json({ schemaVersion: 2, mediaType: MANIFEST, config, layers })).digest;
});

createServer(({ url = '' }, response) => {
  const digest = /sha256:\w+$/.exec(url)?.[0] ?? manifests[Number(latest) - 1] ?? '';
  const blob = blobs.get(digest);
  if (blob === undefined) return void response.writeHead(404).end();
  const { mediaType, body } = blob;
  const headers = {
    'Content-Type': mediaType,
    'Content-Length': body.length,
    'Docker-Content-Digest': digest,
  };
  response.writeHead(200, headers).end(body);
}).listen(5_000, '127.0.0.1', () => process.stdout.write('listening\n'));
