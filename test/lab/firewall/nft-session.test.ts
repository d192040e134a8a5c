import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { type Exec, exec } from '../../../src/linux/firewall/exec.ts';
import { NftSession } from '../../../src/linux/firewall/nft/nft-session.ts';
import { eventually } from '../../support/eventually.ts';
import { type Namespace, pathIn } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const WRITE = ['nft', '-f', '-'];
const LIST = ['nft', '--stateless', 'list', 'table', 'ip', 'tsflannel'];
const script = (subnets: string, verdict = 'drop') => `table ip tsflannel
  delete table ip tsflannel
  table ip tsflannel {
    set s {
      type ipv4_addr
      flags interval
      elements = { ${subnets} }
    }

    chain c {
      ip saddr @s ${verdict}
    }
  }
`;

let host: Namespace;
let session: NftSession;
/** The commands that got a process of their own. */
let processes: string[];
let failures: string[];

const onHost = (argv: readonly string[]) => host.command(['env', `PATH=${pathIn(host.netns)}`, ...argv]);

function open(nft: readonly string[]) {
  [processes, failures] = [[], []];
  const fallback: Exec = (argv, input) => {
    processes.push(argv.join(' '));
    return exec(onHost(argv), input);
  };
  session = new NftSession(fallback, onHost(nft), (reason) => failures.push(reason));
}

function onlyProcess(): Promise<number> {
  return eventually('one process', async () => {
    const { stdout } = await exec(['ip', 'netns', 'pids', host.netns]);
    return /^\d+\n$/.test(stdout) ? Number(stdout) : undefined;
  });
}

useLab(async (lab) => {
  host = await lab.namespace('a');
});
beforeEach(() => open(['nft']));
afterEach(() => session.close());

test('the nft session writes and lists the table like a new nft process, even after foreign changes', async () => {
  const many = Array.from({ length: 1024 }, (_, n) => `10.${n >> 7}.${(n % 128) * 2}.0/24`).join(', ');
  for (const subnets of ['10.5.1.0/24', '10.5.1.0/24, 10.5.3.0/24', many, '10.5.0.0/16']) {
    await host.run(WRITE, { input: script(subnets) });
    const expected = await host.run(LIST);
    await host.run(['nft', 'flush chain ip tsflannel c']);
    expect((await session.exec(LIST)).stdout).not.toContain('drop');
    const [, listed] = await Promise.all([session.exec(WRITE, script(subnets)), session.exec(LIST)]);
    expect(listed.stdout).toBe(expected);
  }
  expect(processes).toEqual([]);
});

test.each(['jump nowhere', 'nonsense'])(
  'a script with "%s" is rejected as a whole, with nft\'s error message',
  async (verdict) => {
    await session.exec(WRITE, script('10.5.1.0/24'));
    const refused = await session.exec(WRITE, script('10.5.2.0/24', verdict));
    expect(refused).toMatchObject({ code: 1, stderr: expect.stringContaining(verdict) });
    expect((await session.exec(LIST)).stdout).toContain('10.5.1.0/24');
    expect([processes, failures]).toEqual([['nft -f -'], []]);
  },
);

test('foreign rules are read by a separate nft process', async () => {
  await session.exec(['nft', '--stateless', 'list', 'table', 'ip', 'blocklist']);
  await session.exec(['nft', 'list', 'ruleset']);
  expect(processes).toHaveLength(2);
});

test('an nft that is killed loses no command, and is replaced', async () => {
  await session.exec(WRITE, script('10.5.1.0/24'));
  process.kill(await onlyProcess(), 'SIGKILL');
  await session.exec(WRITE, script('10.5.2.0/24'));
  expect((await session.exec(LIST)).stdout).toContain('10.5.2.0/24');
  expect(processes).toEqual(['nft -f -']);
});

test('the process is replaced when its history has grown long', async () => {
  const longScript = script(`10.5.1.0/24${' '.repeat(30_000)}`);
  await session.exec(WRITE, longScript);
  const first = await onlyProcess();
  for (let written = 1; written < 9; written++) await session.exec(WRITE, longScript);
  expect(await onlyProcess()).toBe(first);
  expect((await session.exec(LIST)).stdout).toContain('10.5.1.0/24');
  expect(await onlyProcess()).not.toBe(first);
  expect([processes, failures]).toEqual([[], []]);
});

test('a long script gets its own process, and the session is replaced after a long listing', async () => {
  const many = Array.from({ length: 4096 }, (_, n) => `10.${n >> 7}.${(n % 128) * 2}.0/24`).join(', ');
  await session.exec(WRITE, script('10.5.1.0/24'));
  const first = await onlyProcess();
  await session.exec(WRITE, script(many));
  expect((await session.exec(LIST)).stdout).toContain('10.31.254.0/24');
  await session.exec(WRITE, script('10.5.1.0/24'));
  expect(await onlyProcess()).not.toBe(first);
  expect([processes, failures]).toEqual([['nft -f -'], []]);
});

test('an nft that prints multi-line syntax errors, as 1.1.7 does, is supported', async () => {
  open(['sh', '-c', `nft "$@" 2>&1 | sed -u 's/, expecting /\\nexpected any of: /'`, 'sh']);
  await session.exec(WRITE, script('10.5.8.0/24'));
  expect((await session.exec(LIST)).stdout).toContain('10.5.8.0/24');
  expect([processes, failures]).toEqual([[], []]);
  expect(await session.exec(WRITE, script('10.5.9.0/24', 'nonsense'))).toMatchObject({ code: 1 });
});

test.each([
  ['has no interactive mode', 'exit 1'],
  ['prints prompts', 'printf "nft> "; exec sleep 60'],
])('an nft that %s is started for each command, which is reported once', async (_, shell) => {
  // The session must notice without its timeout.
  vi.useFakeTimers({ toFake: ['setTimeout'] });
  onTestFinished(() => void vi.useRealTimers());
  open(['sh', '-c', shell, 'sh']);
  await session.exec(WRITE, script('10.5.7.0/24'));
  expect((await session.exec(LIST)).stdout).toContain('10.5.7.0/24');
  expect(processes).toHaveLength(2);
  expect(failures).toEqual(['nft has no usable interactive mode']);
});

test('the nft session works when the agent is started from a terminal that the host does not know', async () => {
  vi.stubEnv('TERM', 'no-such-terminal');
  onTestFinished(() => void vi.unstubAllEnvs());
  await session.exec(WRITE, script('10.5.1.0/24'));
  expect([processes, failures]).toEqual([[], []]);
});
