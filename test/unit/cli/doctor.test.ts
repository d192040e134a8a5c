/** `doctor` as a user calls it, on a host without anything: an agent that is faked, an engine that is, and neither. */
import { mkdtempSync, readFileSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { gunzipSync } from 'node:zlib';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { doctorText } from '../../../src/cli/doctor.ts';
import { Output } from '../../../src/cli/output.ts';
import { serveControl } from '../../../src/control/server.ts';
import { examine } from '../../../src/diagnose/checks.ts';
import { FakeEngine } from '../../support/fake-engine.ts';
import { fakeAgent, recordingLog } from '../control/fake-agent.ts';
import { damages } from '../diagnose/damages.ts';
import { healthy } from '../diagnose/samples.ts';
import { type CliResult, cli, failure } from './harness.ts';

let directory: string;
beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'cl-doctor-'));
});
afterEach(() => rmSync(directory, { recursive: true }));

function run(
  words: readonly string[],
  environment: Readonly<Record<string, string>> = {},
): Promise<CliResult> {
  const directories = ['--data-dir', join(directory, 'data'), '--run-dir', directory];
  const subnetFile = ['--subnet-file', join(directory, 'subnet.env')];
  return cli(['doctor', ...words, ...directories, ...subnetFile], {
    environment: { DOCKER_HOST: `unix://${directory}/docker.sock`, ...environment },
  });
}

interface Result {
  readonly code: string;
  readonly state: string;
  readonly reason: string | null;
  readonly findings: readonly { readonly code: string }[];
}

test('on a host in no cluster: every check in its order, and an array with --json', async () => {
  const { code, stdout } = await run(['--json']);
  const results: readonly Result[] = JSON.parse(stdout);
  expect(results.map((result) => result.code)).toEqual(examine(healthy).map((result) => result.code));
  const agent = results.find((result) => result.code === 'D23');
  expect(agent).toMatchObject({
    state: 'skipped',
    reason: 'this host is no member of a cluster',
    findings: [],
  });
  // The namespace of the test may hold what is left of others.
  expect(code).toBe(results.every(({ state }) => state === 'ok' || state === 'skipped') ? 0 : 3);
});

test('an agent that runs is asked, and an engine too', async () => {
  await using engine = await FakeEngine.start();
  const server = await serveControl(
    directory,
    fakeAgent({ version: async () => ({ version: '0.0.1', pid: 2 }) }),
    recordingLog().log,
  );
  const { code, stdout } = await run(['--json'], { DOCKER_HOST: `unix://${engine.socket}` });
  await server.close();
  expect(code).toBe(3);
  const results: readonly Result[] = JSON.parse(stdout);
  const version = results.find((result) => result.code === 'D21');
  expect(version?.findings.map((finding) => finding.code)).toEqual(['version-skew']);
  expect(results.find((result) => result.code === 'D15')?.reason).toBe('this host has no subnet yet');
  expect(engine.requests.map(({ path }) => path)).toContain('/v1.41/networks');
});

test('one that does not answer as an agent would has failed', async () => {
  const silent = async (): Promise<never> => {
    throw new Error('broken');
  };
  const server = await serveControl(directory, fakeAgent({ status: silent }), recordingLog().log);
  const { code, stdout } = await run(['--json']);
  await server.close();
  const results: readonly Result[] = JSON.parse(stdout);
  expect([code, results.find((result) => result.code === 'D23')?.findings.map((each) => each.code)]).toEqual([
    3,
    ['agent-silent'],
  ]);
});

test('is for root', async () => {
  using _ = vi.spyOn(process, 'getuid').mockReturnValue(1000);
  expect(failure(await run(['--json']))).toMatchObject({ code: 'permission-denied', exitCode: 1 });
});

test('a bundle is whole and for root only, or a sentence', async () => {
  const path = join(directory, 'report.json.gz');
  const { stderr } = await run(['--bundle', path]);
  expect(stderr).toContain(path);
  expect(statSync(path).mode & 0o777).toBe(0o600);
  expect(JSON.parse(gunzipSync(readFileSync(path)).toString('utf8'))).toMatchObject({ format: 1, log: null });
  const refused = await run(['--json', '--bundle', join(directory, 'nowhere', 'report.json.gz')]);
  expect(failure(refused)).toMatchObject({ code: 'not-written', exitCode: 1 });
});

test('for people: what is wrong and what was done, then how many checks are well', () => {
  const { paint } = new Output(
    { write: () => undefined },
    { write: () => undefined },
    {},
    { json: false, stacks: false },
  );
  const [, facts = healthy] = damages.find(([, , problem]) => problem === 'data-dir-open') ?? [];
  const results = examine(facts).filter(({ code }) => ['D12', 'D13', 'D14'].includes(code));
  expect(
    doctorText(
      results.map((result) => ({ ...result, done: result.code === 'D12' ? ['Did it.'] : [] })),
      paint,
    ),
  ).toBe(
    [
      'D13 disk',
      '! Other users than root have access to /var/lib/tsflannel, which holds the keys',
      '  of this host (mode 755, owner 0).',
      '  Run "chown root /var/lib/tsflannel" and "chmod 0700 /var/lib/tsflannel".',
      '',
      'D12 clock',
      '+ Did it.',
      '',
      '2 ok',
    ].join('\n'),
  );
});
