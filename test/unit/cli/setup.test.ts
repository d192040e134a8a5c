/** The parts of `init` and `join` that need no agent: credentials, the printed join line, and the check for Docker. */

import { execFileSync } from 'node:child_process';
import { readFileSync, statSync } from 'node:fs';
import { expect, test } from 'vitest';
import { joinLineFor, pastable } from '../../../src/cli/setup/join-line.ts';
import {
  formatCredentials,
  generateCredentials,
  parseCredentials,
} from '../../../src/cluster/admission/init-credentials.ts';
import { useFakeHost } from '../../support/cli-harness.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';

const { file, path, run } = useFakeHost({});
const terms = { role: 'learner', ttlMs: 1_000, usesMax: null } as const;

test('the join line survives a shell that rejects unmatched patterns, and keeps sudo', () => {
  const line = pastable(`  ${joinLineFor('tsflannel join T [fd00::1]:7000', 'docker')}`, {
    output: { isTerminal: true },
    terminal: { environment: { SUDO_USER: 'ann' } },
  });
  const words = execFileSync('bash', ['-O', 'failglob', '-c', `echo ${line}`], { encoding: 'utf8' });
  expect(words).toBe('sudo tsflannel join T [fd00::1]:7000 --detach --docker\n');
});

test('in a pipe the join line starts with "tsflannel" and has no quotes, as scripts expect', () => {
  const text = 'To add a host, run this on it:\n\n  tsflannel join T [fd00::1]:7000 --detach\n';
  const terminal = { environment: { SUDO_USER: 'ann' } };
  expect(pastable(text, { output: { isTerminal: false }, terminal })).toBe(text);
});

test('token generate writes a private file, prints only the token, and overwrites nothing', async () => {
  const { stdout } = await run(['token', 'generate', path('credentials')]);
  expect(await run(['token', 'generate', path('credentials')])).toMatchObject({ code: 7, stdout: '' });
  expect(stdout).toBe(`${parseCredentials(readFileSync(path('credentials'), 'utf8'))?.token}\n`);
  expect(statSync(path('credentials')).mode & 0o777).toBe(0o600);
});

test('credentials are rejected if they are truncated or mix parts of two', () => {
  const [one, other] = [generateCredentials(terms), generateCredentials(terms)];
  expect(parseCredentials(formatCredentials(one))).toEqual(one);
  expect(parseCredentials(formatCredentials(one).slice(0, -4))).toBeUndefined();
  for (const key of ['caCert', 'caKey', 'token', 'grant'] as const)
    expect(parseCredentials(formatCredentials({ ...one, [key]: other[key] })), key).toBeUndefined();
});

test('init rejects credentials on the command line without printing them', async () => {
  const text = formatCredentials(generateCredentials(terms));
  const { code, stderr } = await run(['init', '--credentials', text]);
  expect([code, stderr.includes(text.slice(0, 20))]).toEqual([2, false]);
});

test.each([
  ['in quotes', (text: string) => `"${text}"`],
  ['with the name of the variable', (text: string) => `TSFLANNEL_CREDENTIALS=${text}`],
  ['below a comment', (text: string) => `# tsfc1. is the prefix\r\n${text}\r\n\r\n`],
])('credentials are accepted %s, and never printed as if they were a path', async (_, wrap) => {
  const credentials = generateCredentials(terms);
  const text = formatCredentials(credentials);
  expect(parseCredentials(wrap(text))).toEqual(credentials);
  const damaged = wrap(text.slice(0, -9));
  for (const { code, stderr } of [
    await run(['init', '--credentials', damaged]),
    await run(['init'], { environment: { TSFLANNEL_CREDENTIALS: damaged } }),
  ])
    expect([code, stderr.includes(text.slice(0, 20))]).toEqual([2, false]);
});

test('--docker tells a missing Docker from a stopped one and from one that is starting', async () => {
  const environment = { DOCKER_HOST: `unix://${path('docker.sock')}`, PATH: path() };
  const init = () => run('init --docker --timeout 1ms', { environment });
  expect(await init()).toMatchObject({ code: 1, stderr: expect.stringContaining('not installed') });
  file('dockerd', '');
  expect(await init()).toMatchObject({ code: 1, stderr: expect.stringContaining('not running') });
  file('docker.pid', String(process.pid));
  expect(await init()).toMatchObject({ code: 8, stderr: expect.stringContaining('still starting') });
});

test('--docker refuses rootless Docker before it starts an agent', async () => {
  await using engine = await FakeEngine.start();
  engine.info = { SecurityOptions: ['name=rootless'] };
  const environment = { DOCKER_HOST: `unix://${engine.socket}` };
  const { code, stderr } = await run('init --docker', { environment });
  expect([code, stderr]).toEqual([1, expect.stringMatching(/^tsflannel: Docker runs in rootless mode/)]);
});
