/** Reading a container's file from the runtime's archive of it. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, expect, test } from 'vitest';
import { deadline } from '../../../src/lib/async/deadline.ts';
import { anyObject } from '../../../src/lib/text/strict-json.ts';
import { readArchivedFile } from '../../../src/runtime/containers/container-archive.ts';
import { EngineClient } from '../../../src/runtime/engine/engine-client.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';

const TEXT = '10.0.0.1 db\n';
const directory = mkdtempSync(join(tmpdir(), 'tsflannel-'));
writeFileSync(join(directory, 'hosts'), TEXT);
symlinkSync('hosts', join(directory, 'link'));
afterAll(() => rmSync(directory, { recursive: true }));

function tar(name: string, format = 'ustar'): Buffer {
  return execFileSync('tar', ['--create', `--format=${format}`, name], { cwd: directory });
}

async function read(archive: Buffer, bytesMax = 1 << 20): Promise<string | null> {
  await using engine = new FakeEngine();
  engine.answers.set('/containers/abc/archive', (response) => void response.end(archive));
  await engine.listen();
  using client = await EngineClient.connect(engine.socket);
  try {
    return await readArchivedFile(
      client,
      { container: 'abc', path: '/etc/hosts' },
      bytesMax,
      deadline(60_000),
    );
  } finally {
    // The connection for calls has outlasted the download.
    await client.get('/info', anyObject);
  }
}

test.for(['ustar', 'pax'])('a regular file is read from an archive in the format %s', async (format) => {
  expect(await read(tar('hosts', format))).toBe(TEXT);
});

test('a link and a cut archive give nothing', async () => {
  expect(await read(tar('link'))).toBeNull();
  expect(await read(tar('hosts').subarray(0, 515))).toBeNull();
});

test('an archive that is too large is abandoned', async () => {
  await expect(read(Buffer.alloc(4 << 20))).rejects.toThrow('larger than 1 MiB');
});
