/** `--init` and `--join` of deploy/install-over-ssh.sh, from a laptop to hosts with a real sshd, sudo, systemd and Docker. */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { RunResult } from '../../support/command.ts';
import { type DebianRoot, PROGRAM } from '../../support/docker/debian-root.ts';
import { SSH, startDocker, useSshRelease } from '../../support/docker/ssh-release.ts';
import { becomes, passes, readOnce, until } from '../../support/eventually.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { codeBlock } from '../../support/manual/manual.ts';
import { expectSample } from '../../support/manual/sample.ts';
import { OLDEST_SUPPORTED } from '../../support/releases/releases.ts';

const { directory, command, options, nextRelease, startServer } = useSshRelease(`
  Host host-a
    HostName 10.0.0.11
  Host host-b
    HostName 10.0.0.12
    User root
  Host host-c
    HostName 10.0.0.13
  Host host-d
    HostName 10.0.0.24
  Host *
    User alice`);

/** The arguments of the page's first call of the script that has these words. Here SSH's configuration names the user. */
function argumentsIn(page: string, words: string): readonly string[] {
  return codeBlock(page, words).trim().replaceAll('you@', '').split(' ').slice(1);
}

const ALL = ['host-a', 'host-b', 'host-c'];
/** A shell that expanded or split this path would not find the file. */
const CONFIG = '/etc/it\'s "my" $HOME `id` * \\n.json';
const INIT_OPTIONS = ['--', '--config', CONFIG];
/** A shell's test for the end of a run on a terminal. */
const IS_DONE = "grep -qs '^Script done' screen";
const SSH_LOG = join(directory, 'ssh-commands');
const SUDO_LOG = '/var/log/sudo-commands';

describe('install-over-ssh.sh --init and --join', () => {
  let laptop: Host;
  let a: DebianRoot;
  let b: DebianRoot;
  let c: DebianRoot;
  /** Has no Docker. SSH reaches it by its second address. */
  let d: DebianRoot;
  /** The id of a token that the user has created. */
  let ownToken: string;

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    const start = async (name: string, address: string): Promise<DebianRoot> =>
      startServer(await lab.host(name, { l2, address, gateway: '10.0.0.1', tools: 'trixie' }));
    laptop = await lab.host('laptop', { l2, address: '10.0.0.10/24' });
    a = await start('host-a', '10.0.0.11/24');
    b = await start('host-b', '10.0.0.12/24');
    c = await start('host-c', '10.0.0.13/24');
    d = await start('host-d', '10.0.0.14/24');
    await d.put(process.execPath, '/usr/local/bin');
    await d.shell('ip address add 10.0.0.24/24 dev eth0');
    for (const root of [a, b, c]) {
      await root.shell(`echo 'Defaults logfile=${SUDO_LOG}, loglinelen=0' >/etc/sudoers.d/log`);
      await startDocker(root);
    }
    mkdirSync(join(directory, 'bin'));
    const loggingSsh = `#!/bin/sh\necho "$*" >>${SSH_LOG}\nexec ${SSH}/usr/bin/ssh "$@"\n`;
    writeFileSync(join(directory, 'bin/ssh'), loggingSsh, { mode: 0o755 });
  });

  async function runWith(shell: readonly string[], words: readonly string[]): Promise<RunResult> {
    const result = await laptop.tryRun([...shell, ...command, ...words], options);
    expect(result.stdout + result.stderr).not.toContain('tsf1.');
    return result;
  }
  const script = (...words: readonly string[]): Promise<RunResult> => runWith(['dash'], words);

  /** Sends SIGINT to the script and its ssh once it has printed that line. The step on the host gets no signal. */
  async function interruptAt(line: RegExp, ...words: readonly string[]): Promise<void> {
    const program = laptop.start([...command, ...words], { ...options, ownSession: true });
    await program.line(line, options.timeoutMs);
    process.kill(-program.pid, 'SIGINT');
    expect(await program.exited).toBe(1);
  }

  /** `typist` is a shell script that watches the file `screen`, and prints the keys to press. */
  function onTerminal(typist: string, ...words: readonly string[]): Promise<RunResult> {
    const line = [...command, ...words].map((word) => `'${word}'`).join(' ');
    const session = `rm -f screen; { ${typist}; } | script --flush --return --command "${line}" screen`;
    return laptop.tryRun(['sh', '-c', session], { ...options, cwd: directory });
  }

  const failure = (pattern: RegExp): object => ({ code: 1, stderr: expect.stringMatching(pattern) });
  const success = (pattern: RegExp): object => ({ code: 0, stdout: expect.stringMatching(pattern) });
  const tokens = async (root: DebianRoot): Promise<readonly string[]> =>
    JSON.parse(await root.shell('tsflannel token list --json')).map(({ id }: { id: string }) => id);
  const clusterOf = async (root: DebianRoot): Promise<string> =>
    JSON.parse(await root.shell('cat /var/lib/tsflannel/cluster.json')).clusterId;
  const uploads = async (): Promise<string> =>
    (await Promise.all([a, b, c, d].map((root) => root.shell('find /var/tmp -name "tsflannel.*"')))).join('');
  const stateOf = (root: DebianRoot): Promise<string> =>
    root.shell(`
      systemctl show --property=MainPID,UnitFileState tsflannel docker
      readlink /usr/local/lib/tsflannel/current
      docker network ls --quiet`);

  test('creates a cluster of three voters with the output that the manual shows, and leaves no token', async () => {
    const { code, stdout, stderr } = await script(
      ...argumentsIn('install.md', '--init you@host-a you@host-b you@host-c'),
    );
    expect(code, stderr).toBe(0);
    const printed = stdout.replaceAll('welcome', '');
    expectSample(printed, codeBlock('install.md', '==> host-a'));
    expect(await tokens(a)).toEqual([]);
    expect(await uploads()).toBe('');

    const [start = '', ping = ''] = printed.match(/(?<=^ {2}on host-[ac]: +)docker .*/gm) ?? [];
    await c.shell(start);
    await passes('the suggested ping', () => a.shell(ping));
    await c.shell('docker rm --force box');
  });

  test.each([[['busybox', 'sh']], [['bash', '--posix']]])(
    'a second run with %j changes nothing, in another order and from a newer release',
    async (shell) => {
      await nextRelease();
      const before = await Promise.all([a, b, c].map(stateOf));
      const result = await runWith(shell, ['--init', ...ALL.toReversed()]);
      expect(result).toMatchObject(success(/healthy: 3 hosts, 3 voters/));
      expect(result.stdout).not.toMatch(/token create|tsflannel init|install\.sh/);
      expect(await Promise.all([a, b, c].map(stateOf))).toEqual(before);
    },
  );

  test('options that the existing cluster lacks are an error, or a warning without its first host', async () => {
    const encrypted = ['--', '--encryption', 'wireguard'];
    expect(await script('--init', 'host-b', 'host-a', ...encrypted)).toMatchObject({
      ...failure(/Stopped at host-a/),
      stdout: expect.stringContaining('different settings: Encryption'),
    });
    expect(await script('--init', 'host-b', ...encrypted)).toMatchObject({
      code: 0,
      stderr: expect.stringContaining('no effect: --encryption wireguard'),
    });
  });

  test('completes a member whose join ended before the service and the Docker network', async () => {
    await c.shell(
      'systemctl disable --now tsflannel; docker network rm tsflannel; rm /var/lib/tsflannel/managed-network',
    );
    const { token } = JSON.parse(await a.shell('tsflannel token create --json'));
    const agent = c.start(['tsflannel', 'join', token, '10.0.0.11']);
    await agent.line(/^written/);
    await c.shell('rm /var/lib/tsflannel/setup.json; ! docker network inspect tsflannel');

    expect(await script('--init', ...ALL)).toMatchObject({ code: 0 });
    expect(await agent.exited).toBe(0);
    await c.shell(
      'systemctl is-enabled tsflannel; systemctl is-active tsflannel; docker network inspect tsflannel',
    );
  });

  test('Ctrl-C on a terminal lets init finish and revoke its token, and then stops', async () => {
    for (const root of [a, b, c]) await root.shell('tsflannel down --purge --yes');
    const typist = `until grep -qs 'tsflannel init' screen; do sleep 0.1; done
      printf '\\003'
      until ${IS_DONE}; do sleep 0.1; done`;
    const { code, stdout: screen } = await onTerminal(typist, '--init', ...ALL);
    expect([code, screen]).toEqual([1, expect.stringContaining('Interrupted.')]);
    expect(screen).not.toContain('error above');
    await a.shell('flock /var/tmp true');
    expect(await readOnce(tokens(a))).toEqual([]);
    await b.shell('test ! -e /var/lib/tsflannel/cluster.json');
  });

  test('a connection that ends during init leaves no token', async () => {
    await a.shell('tsflannel down --purge --yes');
    writeFileSync(a.pathOf(CONFIG), '{"Network": "10.9.0.0/16", "Backend": {"Type": "vxlan"}}');

    await interruptAt(/\$ tsflannel init/, '--init', ...ALL, ...INIT_OPTIONS);
    await a.shell('flock /var/tmp true');
    expect(await readOnce(tokens(a))).toEqual([]);
    ownToken = JSON.parse(await a.shell('tsflannel token create --json')).id;
  });

  test("passes init's options unchanged", async () => {
    expect(await a.shell('tsflannel config get Network')).toContain('10.9.0.0/16');
  });

  test('stops at a host without Docker before any change, and joins the first host to a member that is listed later', async () => {
    await c.shell(`
      systemctl disable --now docker.socket docker
      tar -cPf /srv/docker.tar --remove-files /usr/sbin/dockerd /usr/lib/systemd/system/docker.service
      rm -f /run/docker.sock /etc/init.d/docker
      systemctl daemon-reload`);
    expect(await script('--init', 'host-b', 'host-c', 'host-a', ...INIT_OPTIONS)).toMatchObject(
      failure(/Check failed at host-c: Docker is not installed.*leave the host out/s),
    );
    await b.shell('test ! -e /var/lib/tsflannel/cluster.json');
    expect(await script('--init', 'host-b', 'host-a', ...INIT_OPTIONS)).toMatchObject({ code: 0 });
    expect(await clusterOf(b)).toBe(await clusterOf(a));
    expect(await tokens(a)).toEqual([ownToken]);
    await c.shell('tar -xPf /srv/docker.tar; systemctl daemon-reload; systemctl enable --now docker');
  });

  test('stops if the named host is a learner or in no cluster, or no listed member is a voter', async () => {
    expect(await script('--join', 'host-b', 'host-c')).toMatchObject(failure(/host-b: it is not a voter/));
    expect(await script('--join', 'host-d', 'host-c')).toMatchObject(failure(/host-d: it is in no cluster/));
    expect(await script('--init', 'host-c', 'host-b')).toMatchObject(failure(/no listed host is a voter/));
    await c.shell('test ! -e /var/lib/tsflannel/cluster.json');
  });

  test("stops at the agent's closed port, and revokes only its own token", async () => {
    await a.shell('iptables -I INPUT -s 10.0.0.13 -p tcp --dport 6473 -j DROP');
    await c.shell(`
      echo TSFLANNEL_TIMEOUT=5s >/etc/impatient
      echo 'Defaults env_file=/etc/impatient' >/etc/sudoers.d/impatient`);
    expect(await script('--join', 'host-a', 'host-c')).toMatchObject(
      failure(/10\.0\.0\.11:6473.*open.*Stopped at host-c.*run this command again/s),
    );
    expect(await tokens(a)).toEqual([ownToken]);
    await c.shell('rm /etc/sudoers.d/impatient');
    await a.shell('iptables -D INPUT -s 10.0.0.13 -p tcp --dport 6473 -j DROP');
  });

  test.each([/\$ tsflannel token create/, /\$ tsflannel join/])(
    'revokes its token after an interruption at %s',
    async (line) => {
      await interruptAt(line, '--join', 'host-a', 'host-c');
      expect(await readOnce(tokens(a))).toEqual([ownToken]);
      expect(await uploads()).toBe('');
    },
  );

  test("stops at the tunnel's closed port, and completes the cluster once it is open", async () => {
    await c.shell('iptables -t raw -I PREROUTING -p udp --dport 8472 -j DROP');
    expect(await script('--wait', '20', '--init', ...ALL, ...INIT_OPTIONS)).toMatchObject(
      failure(/8472.*Stopped at host-/s),
    );
    await c.shell('iptables -t raw -D PREROUTING -p udp --dport 8472 -j DROP');
    expect(await script('--init', ...ALL, ...INIT_OPTIONS)).toMatchObject(success(/healthy: 3 hosts/));
    expect(await tokens(a)).toEqual([ownToken]);
  });

  /** Makes host-d the only member of a cluster of a release, whose program no installer has put there. */
  async function foundOnD(): Promise<void> {
    await d.shell(`
      ! command -v tsflannel || tsflannel down --purge --yes
      rm -rf /opt/released
      mkdir /opt/released
      cd /opt/released
      tar --extract --gzip --strip-components=1 --file ${PROGRAM}/test/released/releases/${OLDEST_SUPPORTED}/build.tgz
      ln -s ${PROGRAM}/node_modules
      ln -sf $PWD/$(node -p "require('./package.json').bin.tsflannel") /usr/local/bin/tsflannel
      tsflannel init --port 7000 --detach
      tsflannel token revoke $(tsflannel token list | grep -oE '^[0-9a-f]{10}')`);
  }

  test('stops at a host of another cluster, also one whose agent is stopped, before it changes any host', async () => {
    await foundOnD();
    await c.shell('tsflannel leave');
    await d.shell('tsflannel down');
    for (const words of [
      ['--init', 'host-c', 'host-a', 'host-d'],
      ['--join', 'host-a', 'host-c', 'host-d'],
    ])
      expect(await script(...words)).toMatchObject(
        failure(/Check failed at host-d: it is in cluster \w+, but host-a .*\n.*"tsflannel leave"/),
      );
    expect(await script('--join', 'host-d', 'host-c')).toMatchObject(failure(/its agent is not running/));
    await c.shell('test ! -e /var/lib/tsflannel/cluster.json');
  });

  test('joins a voter of an earlier release by both of its addresses, and installs nothing there', async () => {
    await foundOnD();
    const agent = await d.shell('cat /run/tsflannel/agent.pid');
    expect(await script('--join', 'host-d', 'host-c')).toMatchObject(
      success(/join TOKEN 10\.0\.0\.14:7000 10\.0\.0\.24:7000 .*healthy/s),
    );
    expect(await clusterOf(c)).toBe(await clusterOf(d));
    expect(await tokens(d)).toEqual([]);
    expect(await d.shell('test ! -e /usr/local/lib/tsflannel; cat /run/tsflannel/agent.pid')).toBe(agent);
    await c.shell('tsflannel leave');
  });

  test('leaves the agent of a listed member without the service running', async () => {
    const agent = await d.shell('cat /run/tsflannel/agent.pid');
    expect(await script('--init', 'host-d')).toMatchObject(success(/healthy/));
    expect(await d.shell('cat /run/tsflannel/agent.pid')).toBe(agent);
  });

  test('sudo asks for its password on a terminal, and fails without one', async () => {
    for (const root of [a, c]) await root.shell("echo 'alice ALL=ALL' >/etc/sudoers.d/alice");
    const words = argumentsIn('add-host.md', '--join');
    expect(await script(...words)).toMatchObject(failure(/a password is required\nStopped at host-a/));

    const typist = `typed=0
      until ${IS_DONE}; do
        [ "$(cat screen 2>/dev/null | grep -c 'password for alice')" = $typed ] || { echo secret; typed=$((typed + 1)); }
        sleep 0.1
      done`;
    const { code, stdout: screen } = await onTerminal(typist, ...words);
    expect(code, screen).toBe(0);
    expect(screen).toContain('3 hosts');
    expect(screen).not.toMatch(/tsf1\.|secret/);
    expect(await tokens(a)).toEqual([ownToken]);
    expect(await uploads()).toBe('');
  });

  test('no command line of ssh or sudo had a token', async () => {
    const commands = [
      readFileSync(SSH_LOG, 'utf8'),
      await a.shell(`cat ${SUDO_LOG}`),
      await c.shell(`cat ${SUDO_LOG}`),
    ];
    for (const logged of commands) {
      expect(logged).toContain('step.sh');
      expect(logged).not.toContain('tsf1.');
    }
  });

  test('after init without --detach, doctor notes the disabled service, and the advised start lasts over a reboot', async () => {
    await c.shell('tsflannel leave');
    const foreground = c.start(['script', '--quiet', '--flush', '--command', 'tsflannel init', '/dev/null']);
    const [, start = ''] = /"(.*)"/.exec(await foreground.line(/start it in the background/)) ?? [];
    expect(await c.shell('tsflannel doctor || true')).toMatch(/disabled.*"systemctl enable tsflannel"/);

    await c.shell('kill -INT $(cat /run/tsflannel/agent.pid)');
    await until('the agent has ended', () => !foreground.running);
    for (const words of ['status', 'doctor', 'init --detach']) {
      const printed = await c.shell(`tsflannel ${words} 2>&1 || true`);
      expect(printed.replaceAll(/\s+/g, ' ')).toContain(start);
    }

    await c.shell(start);
    await c.powerCycle();
    await becomes('the service', () => c.unitProperty('ActiveState'), 'active');
    expect(await c.shell('tsflannel doctor || true')).not.toContain('disabled');
  });
});
