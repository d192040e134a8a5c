/** How deploy/install-over-ssh.sh reaches its hosts, tells them apart and becomes root, with a real sshd and sudo. */
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { Program, type RunResult, tryRun } from '../../support/command.ts';
import type { DebianRoot } from '../../support/docker/debian-root.ts';
import { SSH, startDocker, useSshRelease } from '../../support/docker/ssh-release.ts';
import { becomes, readOnce } from '../../support/eventually.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { codeBlock } from '../../support/manual/manual.ts';
import { expectSample } from '../../support/manual/sample.ts';

/** The two sites differ only in the way to them. */
const { directory, command, options, startServer } = useSshRelease(`
  Host host-a
    HostName 10.0.0.11
  Host host-b
    HostName 10.0.0.12
  Host site-a
    ProxyCommand busybox nc 10.0.0.11 22
    HostKeyAlias site-a
  Host site-b
    ProxyCommand busybox nc 10.0.0.12 22
    HostKeyAlias site-b
  Host site-*
    HostName server
  Host *
    User alice`);

/** Each has a part that can be searched for, between characters that a shell or ssh would interpret. */
const SECRET = 'Zq7secret';
const PASSWORD_A = `-n ${SECRET}-a '"\\n $HOME %s * `;
const PASSWORD_B = `~. ${SECRET}-b ü\\`;
const PROMPT = /\[sudo\] password for alice[^\n]*: /g;
const CTRL_C = '\u0003';
const COMMAND = '/usr/local/lib/tsflannel/current/bin/tsflannel';
const BOTH = ['--init', 'host-a', 'host-b'];

/** What to type once the screen shows a text, beyond what earlier keys were typed for. */
type Keys = readonly [RegExp, string];
const password = (text: string): Keys => [PROMPT, `${text}\n`];

let laptop: Host;
let a: DebianRoot;
let b: DebianRoot;

function useHosts(): void {
  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    const start = async (name: string, address: string): Promise<DebianRoot> =>
      startDocker(await startServer(await lab.host(name, { l2, address, gateway: '10.0.0.1' })));
    laptop = await lab.host('laptop', { l2, address: '10.0.0.10/24' });
    [a, b] = await Promise.all([start('host-a', '10.0.0.11/24'), start('host-b', '10.0.0.12/24')]);
    // An earlier lab has left its hosts' keys, and programs that stand in for ssh.
    for (const name of ['known', 'bin']) rmSync(join(directory, name), { recursive: true, force: true });
    mkdirSync(join(directory, 'bin'));
  });
}

const script = (...words: readonly string[]): Promise<RunResult> =>
  laptop.tryRun([...command, ...words], options);
const failure = (pattern: RegExp): object => ({ code: 1, stderr: expect.stringMatching(pattern) });
const hosts = (count: string): object => ({
  code: 0,
  stdout: expect.stringContaining(`healthy: ${count}`),
});
const onBoth = async (line: string): Promise<string> => (await a.shell(line)) + (await b.shell(line));
const removeCluster = (): Promise<string> => onBoth('tsflannel down --purge --yes');
const putProgram = (name: string, text: string): void =>
  writeFileSync(join(directory, 'bin', name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });

describe('logins and names', () => {
  useHosts();

  test('stops at a host without sudo before any change, and advises to log in as root', async () => {
    await b.shell('mv /usr/bin/sudo /srv');
    for (const words of [BOTH, ['host-b']])
      expect(await script(...words)).toMatchObject(failure(/no sudo. Log in as root.* root@host-b/));
    await b.shell('mv /srv/sudo /usr/bin');
    await onBoth('test ! -e /usr/local/lib/tsflannel');
  });

  test('finds two hosts with one hostname before any change', async () => {
    await b.shell('hostname host-a; echo 127.0.1.1 host-a first >>/etc/hosts');
    expect(await script(...BOTH)).toMatchObject(
      failure(/at host-b: it would have the same name as host-a.*"sudo hostnamectl set-hostname NEW-NAME"/s),
    );
    await onBoth('test ! -e /usr/local/lib/tsflannel');
  });

  test('prints what Getting started shows', async () => {
    await b.shell('hostname host-b');
    const page = '../getting-started.md';
    const words = codeBlock(page, '--init').trim().replaceAll('you@', '').split(' ').slice(1);
    const { stdout } = await script(...words);
    expectSample(stdout.replaceAll('welcome', ''), codeBlock(page, '==> host-a'));
    await removeCluster();
  });

  test('installs on hosts with one hostname without --init', async () => {
    await b.shell('hostname host-a');
    expect(await script('host-a', 'host-b')).toMatchObject({ code: 0 });
  });

  test('accepts them with -- --name, and counts a host with three aliases once', async () => {
    const aliases = ['host-a', 'root@10.0.0.11', 'host-b', 'host-a', 'site-a'];
    expect(await script('--init', ...aliases, '--', '--name', 'first')).toMatchObject(hosts('2 hosts'));
    expect(await script('--init', ...aliases)).toMatchObject(hosts('2 hosts'));
  });

  test("finds a member's name with --join, and accepts TSFLANNEL_NAME", async () => {
    await b.shell('tsflannel leave; hostname first');
    const join = ['--join', 'host-a', 'host-b'];
    expect(await script(...join)).toMatchObject(
      failure(/its name, first, belongs to a member.*hostnamectl/s),
    );
    await b.shell('echo TSFLANNEL_NAME=second >/etc/default/tsflannel');
    expect(await script(...join)).toMatchObject(hosts('2 hosts'));
  });

  test("in doubt it leaves the name to join, and its advice for join's option works", async () => {
    await b.shell(`tsflannel leave; printf 'TSFLANNEL_NAME=fir\\\\\\nst\\n' >/etc/default/tsflannel`);
    expect(await script(...BOTH)).toMatchObject(failure(/"--name NEW-NAME".*TSFLANNEL_NAME=NEW-NAME/s));
    await b.shell('echo TSFLANNEL_NAME=second >/etc/default/tsflannel');
    expect(await script(...BOTH)).toMatchObject(hosts('2 hosts'));
    await removeCluster();
    await b.shell('hostname host-b; rm /etc/default/tsflannel');
  });

  test('reaches two aliases that differ only in their ProxyCommand, with one login each', async () => {
    const logins = (): Promise<string> =>
      onBoth('journalctl --sync; journalctl | grep -c "Accepted publickey"');
    const before = (await logins()).trim().split('\n').map(Number);
    expect(await script('--init', 'site-a', 'site-b')).toMatchObject(hosts('2 hosts'));
    expect((await logins()).trim().split('\n').map(Number)).toEqual(before.map((count) => count + 1));
  });

  test('works with an ssh that cannot share connections, and does not try that in Git Bash', async () => {
    putProgram(
      'ssh',
      `case $* in *ControlPath*) echo No master. >&2; exit 255 ;; esac\nexec ${SSH}/usr/bin/ssh "$@"`,
    );
    expect(await script(...BOTH)).toMatchObject(hosts('2 hosts'));
    putProgram('uname', 'echo MINGW64_NT-10.0');
    expect(await script(...BOTH)).toMatchObject({ ...hosts('2 hosts'), stderr: '' });
    rmSync(join(directory, 'bin/uname'));
  });
});

describe("sudo's password", () => {
  useHosts();

  /** Runs the script on a terminal. The screen ends with the terminal's settings, and has everything that was echoed. */
  async function onTerminal(keys: readonly Keys[], words: readonly string[], shell = 'dash') {
    const line = [...command, ...words].map((word) => `'${word}'`).join(' ');
    const session = `trap : INT; ${shell} ${line}; code=$?; stty -a; exit $code`;
    const [screenFile, keyboard] = [join(directory, 'screen'), join(directory, 'keyboard')];
    rmSync(keyboard, { force: true });
    writeFileSync(screenFile, '');
    await tryRun(['mkfifo', keyboard]);
    const record = 'SHELL=/bin/sh exec script --quiet --flush --return --command "$1" screen 0<>keyboard';
    const program = new Program(laptop.command(['sh', '-c', record, 'sh', session]), {
      ...options,
      cwd: directory,
    });
    const screen = (): string => readFileSync(screenFile, 'utf8').replace(/^.*\n/, '');
    let answered = 0;
    for (const [pattern, typed] of keys) {
      await becomes(
        'the screen',
        async () => screen().slice(answered),
        new RegExp(pattern.source),
        options.timeoutMs,
      );
      answered = screen().length;
      writeFileSync(keyboard, typed);
    }
    const code = await program.exited;
    expect(screen()).not.toContain(SECRET);
    expect(screen()).toMatch(/ echo /);
    return { code, screen: screen(), prompts: screen().match(PROMPT)?.length ?? 0 };
  }

  test('sudo asks once for each host, also on a second run, with a trace, and if it requires a terminal', async () => {
    putProgram('ssh', `{ echo "$*"; env; } >>${directory}/ssh-calls\nexec ${SSH}/usr/bin/ssh "$@"`);
    for (const [root, text, defaults] of [
      [a, PASSWORD_A, 'use_pty, log_input, log_output, !compress_io'],
      [b, PASSWORD_B, '!use_pty, requiretty'],
    ] as const) {
      await root.run(['chpasswd'], { input: `alice:${text}\n` });
      const sudoers = `Defaults timestamp_timeout=0, logfile=/var/log/sudo, ${defaults}\nalice ALL=ALL\n`;
      writeFileSync(root.pathOf('/etc/sudoers.d/alice'), sudoers);
    }
    for (const shell of ['dash', 'bash --posix -ax', 'busybox sh']) {
      const result = await onTerminal([password(PASSWORD_A), password(PASSWORD_B)], BOTH, shell);
      expect(result).toMatchObject({ code: 0, prompts: 2, screen: expect.stringContaining('2 hosts') });
    }
  });

  test('no host has got the password of the other, and none is in a file, a command line or the environment', async () => {
    expect(await onBoth('grep -c "incorrect password" /var/log/sudo || true')).toBe('0\n0\n');
    expect(await onBoth(`grep -rls ${SECRET} /var/log /var/tmp /tmp /run /home || true`)).toBe('');
    expect(await a.shell('grep -rl healthy /var/log/sudo-io')).not.toBe('');
    expect(await tryRun(['grep', '-rl', '--devices=skip', SECRET, directory])).toMatchObject({ stdout: '' });
  });

  test('the terminal echoes again although stty cannot read its own settings, as that of an older uutils', async () => {
    putProgram('stty', 'case $1 in *:*:*) exit 1 ;; esac\nexec /bin/stty "$@"');
    expect(await onTerminal([password(PASSWORD_A)], ['--init', 'host-a'])).toMatchObject({
      code: 0,
      prompts: 1,
    });
    rmSync(join(directory, 'bin/stty'));
  });

  test('asks again after a mistyped password, and gives up after three', async () => {
    const words = ['--init', 'host-a'];
    const wrong = password(`${SECRET}-wrong`);
    expect(await onTerminal([wrong, password(PASSWORD_A)], words)).toMatchObject({ code: 0, prompts: 2 });
    expect(await onTerminal([wrong, wrong, wrong], words)).toMatchObject({
      code: 1,
      screen: expect.stringMatching(/incorrect password.*sudo has refused/s),
    });
  });

  test('lets sudo ask by itself after Enter, and reports Ctrl-C at its prompt as an interruption', async () => {
    const keys = [password(''), password(PASSWORD_A), [PROMPT, CTRL_C] as const];
    const { code, screen } = await onTerminal(keys, ['--init', 'host-a']);
    expect([code, screen]).toEqual([1, expect.stringMatching(/is in cluster.*Interrupted/s)]);
    expect(screen).not.toContain('error above');
  });

  async function expectInterruption(keys: readonly Keys[], words: readonly string[]): Promise<void> {
    const { code, screen, prompts } = await onTerminal(keys, words);
    expect([code, screen]).toEqual([1, expect.stringContaining('Interrupted.')]);
    expect(screen).not.toContain('error above');
    expect(prompts).toBe(keys.filter(([pattern]) => pattern === PROMPT).length);
    const leftovers = "ps -eo args | grep -E '[s]udo|[s]tep.sh|[i]nstall.sh|[s]leep 600' || true";
    await becomes('the processes of the script', () => onBoth(leftovers), '');
    expect(await onBoth('find /var/tmp -name "tsflannel.*"')).toBe('');
  }

  test('Ctrl-C at the prompt restores the terminal', async () => {
    await expectInterruption([[PROMPT, CTRL_C]], BOTH);
  });

  test('Ctrl-C during an upgrade is reported as an interruption', async () => {
    await a.shell(`sed -i '1a case "$*" in *healthy*) exec sleep 600 ;; esac' ${COMMAND}`);
    await expectInterruption([password(PASSWORD_A), [/already installed/, CTRL_C]], ['host-a']);
  });

  test('Ctrl-C while a step waits for health leaves no process', async () => {
    const keys = [password(PASSWORD_A), [/\$ tsflannel status --wait/, CTRL_C] as const];
    await expectInterruption(keys, ['--init', 'host-a']);
    await a.shell(`sed -i 2d ${COMMAND}`);
  });

  test.each([/\$ tsflannel init/, /\$ tsflannel token create/, /\$ tsflannel join/])(
    'Ctrl-C at %s leaves no token and no process, without a further prompt',
    async (line) => {
      await removeCluster();
      await expectInterruption([password(PASSWORD_A), password(PASSWORD_B), [line, CTRL_C]], BOTH);
      expect(JSON.parse(await readOnce(a.shell('tsflannel token list --json')))).toEqual([]);
    },
  );

  test('asks a user who may not use sudo only once', async () => {
    await b.shell('rm /etc/sudoers.d/alice');
    expect(await onTerminal([password(PASSWORD_B)], ['--init', 'host-b'])).toMatchObject({
      code: 1,
      screen: expect.stringMatching(/not in the sudoers.*log in as root/s),
    });
  });
});
