/** What only a process of its own can show: the process list, signals, pipes, full disks and `--detach`. It runs fake-main.ts. */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  closeSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
  symlinkSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { fileURLToPath } from 'node:url';
import { build } from 'esbuild';
import { afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { toReplicaId } from '../../../raft/index.ts';
import { agentPid, isAgent } from '../../../src/cli/start/run-directory.ts';
import { makeCa } from '../../../src/cluster/certificates/certificate-authority.ts';
import { saveClusterFile } from '../../../src/cluster/cluster-file.ts';
import { EXIT } from '../../../src/lib/errors.ts';
import { useFakeHost } from '../../support/cli-harness.ts';
import { refusing } from '../../support/fakes/fake-agent.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { FullPipe, untilBlockedOrEnded } from '../../support/full-pipe.ts';
import { initReady, token } from '../../support/samples/cli.ts';

const PROCESS_TIMEOUT_MS = 60_000;
const secret = token.slice(-43);
const { agent, file, path, run: runInProcess } = useFakeHost();

let program: string;

// A bundle starts much sooner than the source. It needs package.json for the version, and node_modules for native code.
beforeAll(async () => {
  const root = fileURLToPath(new URL('../../../', import.meta.url));
  const directory = mkdtempSync(join(tmpdir(), 'tsflannel-program-'));
  symlinkSync(join(root, 'node_modules'), join(directory, 'node_modules'));
  copyFileSync(join(root, 'package.json'), join(directory, 'package.json'));
  program = join(directory, 'main.cjs');
  await build({
    entryPoints: [join(root, 'test/integration/cli/fake-main.ts')],
    outfile: program,
    bundle: true,
    platform: 'node',
    target: 'node26',
    external: ['koffi', 'level'],
    define: { 'import.meta.url': '__filename' },
  });
  return () => rmSync(directory, { recursive: true });
}, PROCESS_TIMEOUT_MS);

afterEach(async () => {
  const detached = await agentPid(path('run'));
  if (detached === null) return;
  process.kill(detached, 'SIGTERM');
  await until(async () => !(await isAgent(detached)));
});

function begin(
  words: readonly string[],
  environment: Readonly<Record<string, string>> = {},
  [stdout, stderr]: readonly ['pipe' | number, 'pipe' | number] = ['pipe', 'pipe'],
): ChildProcess {
  const { PATH } = process.env;
  return spawn(process.execPath, [program, ...words], {
    env: { PATH, TSFLANNEL_RUN_DIR: path('run'), TSFLANNEL_DATA_DIR: path('data'), ...environment },
    stdio: ['pipe', stdout, stderr],
  });
}

/** Waits for the end of a process, and returns its exit code and what it wrote to its pipes. */
async function end(child: ChildProcess) {
  const [[code], stdout, stderr] = await Promise.all([
    once(child, 'exit'),
    child.stdout ? text(child.stdout) : '',
    child.stderr ? text(child.stderr) : '',
  ]);
  return { code, stdout, stderr };
}

function run(words: readonly string[], environment: Readonly<Record<string, string>> = {}) {
  const child = begin(words, environment);
  child.stdin?.end();
  return end(child);
}

/** Waits until an agent in the foreground has printed that it is ready. */
async function printed({ stdout }: ChildProcess): Promise<void> {
  if (stdout === null) throw new TypeError('the child has no pipe');
  await once(stdout, 'data');
}

/** The command line of a process, which every user of this host can read. */
function processList(pid: number): string {
  return readFileSync(`/proc/${pid}/cmdline`, 'utf8');
}

/** The file to which the fake agent writes its token and arguments. */
const seen = (): string => path('seen.json');
const pidFile = (): string => path('run', 'agent.pid');
const storedPid = (): number => Number(readFileSync(pidFile(), 'utf8'));
const hasStarted = async (): Promise<boolean> => (await agentPid(path('run'))) !== null;

/** Polls for a change that another process makes. */
async function until(holds: () => boolean | Promise<boolean>): Promise<void> {
  await vi.waitUntil(holds, { timeout: PROCESS_TIMEOUT_MS, interval: 10 });
}

describe('the output of a command', { timeout: PROCESS_TIMEOUT_MS }, () => {
  test.each([
    ['version', 0, 'stdout'],
    // The main help names the manual's folder, which the bundle and the sources have in different places.
    ['agent --help', 0, 'stdout'],
    ['members --json', 5, 'stdout'],
    ['member', 2, 'stderr'],
    ['agent --port 0', 2, 'stderr'],
  ] as const)('"%s" exits %i only when a slow reader has all of its %s', async (words, code, stream) => {
    const pipe = new FullPipe();
    const child = begin(words.split(' '), {}, stream === 'stdout' ? [pipe.fd, 'pipe'] : ['pipe', pipe.fd]);
    const ended = end(child);

    const expected = (await runInProcess(words))[stream];
    expect(expected).not.toBe('');
    expect(await pipe.read(child)).toBe(expected);
    expect((await ended).code).toBe(code);
  });

  test.each([
    ['--help', 0],
    ['status --watch', 0],
    ['ping host-b --count 1000', 0],
    ['xyzzy --json', 2],
  ])('"%s" exits %i without a message when its reader ends early', async (words, code) => {
    await agent();
    const pipe = new FullPipe();
    const child = begin(words.split(' '), {}, [pipe.fd, 'pipe']);
    const ended = end(child);

    await untilBlockedOrEnded(child);
    pipe.close();
    expect(await ended).toMatchObject({ code, stderr: '' });
  });

  test.each([
    ['version --json', 1, 'Cannot write the result: no space left'],
    ['--help', 1, 'Cannot write the result: no space left'],
    ['status --watch', 1, 'Cannot write the result: no space left'],
    ['xyzzy --json', 2, 'Unknown command'],
  ])('"%s" exits %i with a message if the disk is full', async (words, code, message) => {
    const full = openSync('/dev/full', 'w');
    const child = begin(words.split(' '), {}, [full, 'pipe']);
    closeSync(full);
    expect(await end(child)).toMatchObject({ code, stderr: expect.stringContaining(message) });
  });

  test('is an error if the file has room for only a part of it', async () => {
    const script = 'ulimit -f 1; exec "$@" completion bash > "$0"';
    const child = spawn('sh', ['-c', script, path('part'), process.execPath, program]);
    expect(await end(child)).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('Cannot write the result'),
    });
    expect(readFileSync(path('part'), 'utf8')).not.toBe('');
  });
});

describe('a command that waits for something that can never happen', { timeout: PROCESS_TIMEOUT_MS }, () => {
  test('exits 1 with an error, also in JSON', async () => {
    const { code, stdout } = await run(['agent', '--json'], { FAKE_AGENT: 'stall' });
    expect(code).toBe(1);
    expect(JSON.parse(stdout).error).toMatchObject({ code: 'internal' });
    expect(stdout).toContain('ended with its work unfinished');
  });
});

describe('an agent in the foreground', { timeout: PROCESS_TIMEOUT_MS }, () => {
  test('hides a command-line token from the process list', async () => {
    const child = begin(['join', token, '10.0.0.1', '--iface', 'eth0']);
    const ended = end(child);
    await printed(child);
    const listed = processList(child.pid ?? 0);
    expect(listed).not.toContain(secret);
    expect(listed.replaceAll('\0', '')).toBe('tsflannel join TOKEN 10.0.0.1 --iface eth0');
    child.kill('SIGINT');
    expect((await ended).code).toBe(0);
  });

  test.each([
    ['SIGTERM', 'ready'],
    ['SIGINT', 'silent'],
  ] as const)('exits 0 on %s when it is %s', async (signal, mode) => {
    const child = begin(['agent'], { FAKE_AGENT: mode });
    const ended = end(child);
    await until(hasStarted);
    child.kill(signal);
    expect((await ended).code).toBe(0);
    expect(existsSync(pidFile())).toBe(false);
  });

  test('keeps running if its log cannot be written', async () => {
    const full = openSync('/dev/full', 'w');
    // The missing notify socket makes the agent log a warning.
    const child = begin(['agent'], { NOTIFY_SOCKET: path('nobody') }, ['pipe', full]);
    closeSync(full);
    const exit = once(child, 'exit');
    await printed(child);
    child.kill('SIGTERM');
    expect(await exit).toEqual([0, null]);
  });

  test('exits immediately on a signal during a hung start', async () => {
    const child = begin(['join', token, '10.0.0.1', '--json'], { FAKE_AGENT: 'hang', FAKE_SEEN: seen() });
    const ended = end(child);
    await until(() => existsSync(seen()));
    child.kill('SIGINT');
    const { code, stdout } = await ended;
    expect([code, JSON.parse(stdout).error.code]).toEqual([1, 'interrupted']);
  });

  test('is forced to exit if its shutdown hangs', async () => {
    const child = begin(['agent', '--json'], { FAKE_AGENT: 'stuck' });
    const ended = end(child);
    await until(hasStarted);
    child.kill('SIGTERM');
    const { code, stdout } = await ended;
    expect(code).toBe(1);
    expect(JSON.parse(stdout).error.code).toBe('stop-overdue');
  });

  test.each([
    ['ready', 0, pidFile],
    ['hang', 1, seen],
  ])('stops in the mode %s although nobody reads its output and log', async (mode, code, startedFile) => {
    const pipe = new FullPipe();
    const environment = { FAKE_AGENT: mode, FAKE_SEEN: seen(), TSFLANNEL_LOGGED_AS_UNKNOWN: '1' };
    const child = begin(['join', token, '10.0.0.1'], environment, [pipe.fd, pipe.fd]);
    const exit = once(child, 'exit');
    await until(() => existsSync(startedFile()));
    await untilBlockedOrEnded(child);

    child.kill('SIGTERM');
    expect(await exit).toEqual([code, null]);
    pipe.close();
  });

  test('stops although the terminal with its log hangs', async () => {
    const env = { PATH: process.env['PATH'], NODE: process.execPath, PROGRAM: program, HOST: path() };
    const command = 'exec "$NODE" "$PROGRAM" agent --run-dir "$HOST/run" --data-dir "$HOST/data"';
    const terminal = spawn('script', ['--quiet', '--command', command, '/dev/null'], { env });
    onTestFinished(() => void terminal.kill('SIGKILL'));
    await until(hasStarted);
    const pid = storedPid();

    terminal.kill('SIGSTOP');
    process.kill(pid, 'SIGUSR2');
    process.kill(pid, 'SIGTERM');
    await until(async () => !(await isAgent(pid)));
    expect(existsSync(pidFile())).toBe(false);
  });
});

describe('--detach', { timeout: PROCESS_TIMEOUT_MS }, () => {
  test('returns when the agent is ready, and leaves it running in a session of its own', async () => {
    const { code, stdout, stderr } = await run(['init', '--detach']);
    expect([code, stderr]).toEqual([0, '']);
    expect(stdout).toContain(`\n  ${initReady.joinCommand} --detach\n`);
    const pid = storedPid();
    const [, , , , , session] = readFileSync(`/proc/${pid}/stat`, 'utf8').split(' ');
    expect(Number(session)).toBe(pid);
    expect(readFileSync(`/proc/${pid}/environ`, 'utf8')).toContain('UV_THREADPOOL_SIZE=6');
    expect(readFileSync(path('run', 'agent.log'), 'utf8')).not.toContain('tsf1.');
  });

  test('with --json prints the same document as in the foreground', async () => {
    const { stdout } = await run(['init', '--json'], { TSFLANNEL_DETACH: 'true' });
    expect(JSON.parse(stdout)).toMatchObject({ token: initReady.token, joinCommand: initReady.joinCommand });
  });

  test.each([
    ['on the command line', ['join', token, '10.0.0.1', '--detach'], {}],
    ['from the environment', ['join', '--detach'], { TSFLANNEL_TOKEN: `tsflannel join ${token} 10.0.0.1` }],
  ])(
    'passes a token %s to the agent without using its command line or environment',
    async (_, words, environment) => {
      const { code } = await run(words, { ...environment, FAKE_SEEN: seen() });
      expect(code).toBe(0);
      const { token: received, argv } = JSON.parse(readFileSync(seen(), 'utf8'));
      expect(received).toBe(token);
      expect(JSON.stringify(argv)).not.toContain(secret);
      const pid = storedPid();
      expect(processList(pid)).not.toContain(secret);
      expect(readFileSync(`/proc/${pid}/environ`, 'utf8')).not.toContain(secret);
    },
  );

  test("returns the agent's exit code and error message when the start fails", async () => {
    const { code, stdout, stderr } = await run(['join', token, '10.0.0.1', '--detach'], {
      FAKE_AGENT: 'refuse',
    });
    expect([code, stdout, stderr]).toEqual([6, '', 'tsflannel: The token has expired.\nMake another.\n']);
    expect(existsSync(pidFile())).toBe(false);
  });

  test('reports an agent error that arrives just after the timeout', async () => {
    const words = ['join', token, '10.0.0.1', '--detach', '--timeout', '10ms'];
    expect(await run(words, { FAKE_AGENT: 'refuse-late' })).toMatchObject({
      code: 6,
      stderr: expect.stringContaining('The token has expired.'),
    });
  });

  test('reports why a running agent does not become ready', async () => {
    await agent({ wait: refusing('not-reached', EXIT.timeout, 'The disk is full.', 'Free some space.') });
    const { code, stderr } = await run(['init', '--detach', '--timeout', '10ms'], { FAKE_AGENT: 'silent' });
    expect([code, stderr]).toEqual([
      8,
      'tsflannel: The agent was not ready within 0.01 s and has been stopped. The disk is full.\nFree some space.\n',
    ]);
  });

  test('still rejects invalid options', async () => {
    const { code, stderr } = await run(['agent', '--detach', '--port', '0']);
    expect(code).toBe(2);
    expect(stderr).toContain('--port must be a number from 1 to 65535');
  });

  test('exits 1 and names the log file if the agent dies without an error', async () => {
    const { code, stderr } = await run(['init', '--detach'], { FAKE_AGENT: 'die' });
    expect(code).toBe(1);
    expect(stderr).toContain('The agent exited before it was ready (42).');
    expect(stderr).toContain(path('run', 'agent.log'));
  });

  test('stops the agent that it started when it is interrupted', async () => {
    const child = begin(['init', '--detach'], { FAKE_AGENT: 'silent' });
    const ended = end(child);
    await until(hasStarted);
    const pid = storedPid();
    child.kill('SIGINT');
    const { code, stderr } = await ended;
    expect(code).toBe(8);
    expect(stderr).toContain('interrupted');
    expect(await isAgent(pid)).toBe(false);
  });
});

describe('init --docker on a member whose agent is running', { timeout: PROCESS_TIMEOUT_MS }, () => {
  async function startMember(): Promise<void> {
    const clusterId = 'c'.repeat(32);
    const { caCert } = makeCa(clusterId, 1);
    const ids = { clusterId, epoch: 1, replicaId: toReplicaId(1) };
    mkdirSync(path('data'));
    await saveClusterFile(path('data'), {
      state: 'member',
      ...ids,
      known: [],
      announced: true,
      caCert,
      nodeCert: caCert,
    });
    await run(['agent', '--detach']);
  }

  test.each([
    ['bridge', '10.5.1.0/24', /^docker0 already has .* omit "--network tsflannel"/m],
    ['bridge', '172.17.0.0/16', /^To create the network tsflannel, run "tsflannel docker-opts --apply"/m],
    ['tsflannel', '10.5.1.0/24', /^See "tsflannel status"/m],
  ])('exits 7 with the remaining step if the network %s has %s', async (Name, Subnet, step) => {
    await startMember();
    await using engine = await FakeEngine.start();
    engine.networks = [{ Id: 'n1', Name, Driver: 'bridge', IPAM: { Config: [{ Subnet }] } }];
    const lease = 'FLANNEL_NETWORK=10.5.0.0/16\nFLANNEL_SUBNET=10.5.1.1/24\nFLANNEL_MTU=1500\n';

    const { code, stderr } = await run(['init', '--docker', '--subnet-file', file('subnet.env', lease)], {
      FAKE_AGENT: 'locked',
      DOCKER_HOST: `unix://${engine.socket}`,
    });
    expect(stderr).toMatch(step);
    expect(code).toBe(7);
  });
});
