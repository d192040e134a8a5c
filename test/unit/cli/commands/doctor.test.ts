/** `doctor` as a user calls it, on an empty host: with a fake agent and a fake engine, and without them. */
import { readFileSync, statSync } from 'node:fs';
import { gunzipSync } from 'node:zlib';
import { beforeEach, expect, test, vi } from 'vitest';
import { entryOf } from '../../../../src/api/problems/catalogue.ts';
import { doctorText } from '../../../../src/cli/commands/doctor.ts';
import { CHECKS, type CheckResult, examine } from '../../../../src/diagnose/doctor/checks.ts';
import { PRECONDITIONS } from '../../../../src/diagnose/doctor/preconditions.ts';
import { type CliOptions, useFakeHost } from '../../../support/cli-harness.ts';
import { FakeEngine } from '../../../support/fakes/fake-engine.ts';
import { damaged } from '../../diagnose/doctor/damages.ts';

// The command loads this on demand, which takes seconds on a busy machine and should not count against a test's time limit.
await import('../../../../src/diagnose/doctor/read-host.ts');
await import('../../../../src/cli/setup/preflight.ts');

const { agent, path, refusal, run } = useFakeHost();

beforeEach(() => {
  const getuid = vi.spyOn(process, 'getuid').mockReturnValue(0);
  return () => getuid.mockRestore();
});

/** Runs `doctor --json`, and returns its exit code and its results by the code of the check. */
async function doctor(options?: CliOptions) {
  const { code, stdout } = await run('doctor --json', options);
  const results: readonly CheckResult[] = JSON.parse(stdout);
  return { code, checks: Object.fromEntries(results.map((result) => [result.code, result])) };
}

test('doctor on a non-member prints every check in order, and an array with --json', async () => {
  const { code, checks } = await doctor();
  expect(Object.keys(checks)).toEqual([...CHECKS, ...PRECONDITIONS].map((check) => check.code));
  expect(checks['D23']).toMatchObject({
    state: 'skipped',
    reason: 'the data directory belongs to no cluster',
    findings: [],
  });
  // The kernel and the processes are the real ones, and may have leftovers of other programs, or a Docker.
  const findings = Object.values(checks).flatMap((check) => check.findings);
  const isSound = findings.every((found) => found.severity !== 'error' && entryOf(found.code)?.isAdvisory);
  expect(code).toBe(isSound ? 0 : 3);
});

test('doctor queries a running agent and the container runtime', async () => {
  await using engine = await FakeEngine.start();
  await agent({ version: async () => ({ version: '0.0.1', pid: 2 }) });
  expect(await doctor({ environment: { DOCKER_HOST: `unix://${engine.socket}` } })).toMatchObject({
    code: 3,
    checks: { D21: { findings: [{ code: 'version-skew' }] }, D15: { reason: 'this host has no subnet yet' } },
  });
  expect(engine.requests.map((request) => request.path)).toContain('/v1.41/networks');
});

test('doctor fails if the agent gives no usable response', async () => {
  await agent({ status: () => Promise.reject(new Error('broken')) });
  expect(await doctor()).toMatchObject({
    code: 3,
    checks: { D23: { findings: [{ code: 'agent-silent' }] } },
  });
});

test('doctor requires root', async () => {
  using _ = vi.spyOn(process, 'getuid').mockReturnValue(1000);
  expect(await refusal('doctor')).toMatchObject({ code: 'permission-denied', exitCode: 1 });
});

test('the support bundle is complete and readable only by root, and a write failure is an error', async () => {
  const bundle = path('report.json.gz');
  expect((await run(['doctor', '--bundle', bundle])).stderr).toContain(bundle);
  expect(statSync(bundle).mode & 0o777).toBe(0o600);
  expect(JSON.parse(gunzipSync(readFileSync(bundle)).toString('utf8'))).toMatchObject({
    format: 1,
    log: null,
  });
  const refused = await refusal(['doctor', '--bundle', path('nowhere', 'report.json.gz')]);
  expect(refused).toMatchObject({ code: 'not-written', exitCode: 1 });
});

test("doctor's text output lists findings and fixes, then the number of passed checks", () => {
  const results = examine(damaged('data-dir-open'))
    .filter(({ code }) => ['D12', 'D13', 'D14'].includes(code))
    .map((result) => ({ ...result, done: result.code === 'D12' ? ['Did it.'] : [] }));
  expect(doctorText(results, { good: String, warn: String, bad: String })).toBe(`D13 disk
! Users other than root have access to /var/lib/tsflannel, which holds the keys
  of this host (mode 755, owner 0).
  Run:
    chown root /var/lib/tsflannel
    chmod 0700 /var/lib/tsflannel

D12 clock
+ Did it.

2 ok`);
});
