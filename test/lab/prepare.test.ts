import {
  chmodSync,
  chownSync,
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { afterAll, describe, expect, test } from 'vitest';
import { type RunResult, tryRun } from '../support/command.ts';
import { AS_NOBODY, NOBODY } from '../support/nobody.ts';
import { repository } from '../support/repository.ts';

const prepare = fileURLToPath(new URL('../../deploy/prepare/prepare.sh', import.meta.url));
const aptInstall = join(repository, 'deploy/prepare/apt-install.sh');
const demo = fileURLToPath(new URL('../../deploy/demo.sh', import.meta.url));
const action = new URL('../../.github/actions/in-debian/action.yml', import.meta.url);
const scratch = mkdtempSync(join(tmpdir(), 'tsflannel-prepare-'));
afterAll(() => rmSync(scratch, { recursive: true }));

/**
 * A machine as its scripts see it: `sbin` stands in for /usr/sbin in a mount namespace of its own, and an apt-get that
 * writes down what it was asked, and which policy for starting services it met.
 */
class Machine {
  readonly sbin = join(mkdtempSync(join(scratch, 'machine-')), 'sbin');
  readonly #log = join(this.sbin, 'apt.log');

  constructor() {
    mkdirSync(this.sbin);
    this.install('apt-get', 'echo "$@" >>$log\nsh /usr/sbin/policy-rc.d; echo "policy $?" >>$log');
  }

  /** A program of this machine; `$log` is what `asked` reads. */
  install(name: string, script: string): void {
    const path = join(this.sbin, name);
    writeFileSync(path, `#!/bin/sh\nlog=${this.#log}\n${script}\n`, { mode: 0o755 });
  }

  get policy(): string {
    return join(this.sbin, 'policy-rc.d');
  }

  /** What apt-get was asked, one call a line. */
  get asked(): string {
    return existsSync(this.#log) ? readFileSync(this.#log, 'utf8') : '';
  }

  run(script: string): Promise<RunResult> {
    const inside = `mount --bind ${this.sbin} /usr/sbin && PATH=${this.sbin}:$PATH && . ${prepare} && ${script}`;
    return tryRun(['unshare', '--mount', 'bash', '--norc', '-c', inside]);
  }
}

/** Gives a command its own process group, as a terminal does, so that `kill 0` reaches nothing else. */
const AS_JOB = 'setsid --fork --wait env --default-signal';

/** An apt-get that knows a mirror, and has a docker.io and a containerd for every release. */
const MIRROR = `
case "$*" in
  indextargets*) echo http://mirror.example/debian/ ;;
  update*) cat "$(dirname "$APT_CONFIG")/sources.list" >>$log ;;
  download*)
    release=$(cut -d' ' -f4 sources.list)
    for name in docker.io containerd; do
      mkdir -p $name/DEBIAN $name/usr/sbin
      printf 'Package: %s\\nVersion: 1.2.3+%s\\nArchitecture: all\\nMaintainer: nobody\\nDescription: none\\n' \\
        $name $release >$name/DEBIAN/control
      [ $name = containerd ] || echo "$name of $release" >$name/usr/sbin/dockerd
      dpkg-deb --build $name \${name}_1.deb
    done ;;
esac`;

const without = (capability: string): readonly string[] => [
  'setpriv',
  `--bounding-set=-${capability}`,
  `--inh-caps=-${capability}`,
];

/** A clone that belongs to nobody, with the real scripts but nothing to install, build or test. */
function emptyClone(): string {
  const clone = mkdtempSync(join(scratch, 'clone-'));
  for (const path of ['.ci/run', 'deploy/verify.sh']) cpSync(join(repository, path), join(clone, path));
  const files = {
    'deploy/prepare/prepare.sh': `${readFileSync(prepare, 'utf8')}\nnpm() { [ -w "$HOME" ]; }\n`,
    'deploy/prepare/prepare-node.sh': 'need_node() { :; }\nneed_packages() { :; }\n',
    'node_modules/.bin/vitest': '#!/bin/sh\necho "vitest, selection: $TSFLANNEL_TEST_SELECTION"\n',
  };
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(clone, path)), { recursive: true });
    writeFileSync(join(clone, path), text, { mode: 0o755 });
  }
  chmodSync(scratch, 0o711);
  for (const folder of [clone, join(clone, 'node_modules')]) chownSync(folder, NOBODY, NOBODY);
  return clone;
}

describe('machine preparation for the demo and tests', () => {
  test('keeps apt from starting services and removing packages, and leaves no policy behind', async () => {
    const machine = new Machine();
    expect((await machine.run('apt_install one two')).code).toBe(0);
    expect(machine.asked).toMatch(/install -o .* --no-remove .*one two\npolicy 101\n$/);
    expect(existsSync(machine.policy)).toBe(false);
  });

  test.each(['exit 100', 'kill -INT 0', 'kill -TERM 0', 'kill -HUP 0'])(
    "restores the machine's service policy, even a link, when apt ends with %s",
    async (ending) => {
      const machine = new Machine();
      machine.install('apt-get', ending);
      symlinkSync('own-policy', machine.policy);
      expect((await machine.run(`${AS_JOB} ${aptInstall} one`)).code).not.toBe(0);
      expect(readlinkSync(machine.policy)).toBe('own-policy');
      expect(readdirSync(machine.sbin).sort()).toEqual(['apt-get', 'policy-rc.d']);
    },
  );

  test("after SIGKILL the machine's service policy still applies, and the next run restores its file", async () => {
    const machine = new Machine();
    machine.install('policy-rc.d', 'exit 7');
    const original = readFileSync(machine.policy, 'utf8');
    machine.install('apt-get', 'kill -KILL 0');
    expect((await machine.run(`${AS_JOB} ${aptInstall} one; policy-rc.d ssh restart`)).code).toBe(7);
    machine.install('apt-get', '');
    await machine.run('apt_install one');
    expect(readFileSync(machine.policy, 'utf8')).toBe(original);
  });

  test.each(['exit 0', 'kill -INT 0'])(
    'disables the units of new packages, and not those of upgraded packages, when apt ends with %s',
    async (ending) => {
      const machine = new Machine();
      const wants = '/etc/systemd/system/multi-user.target.wants';
      machine.install('dpkg-query', 'echo /lib/systemd/system/$2.service');
      machine.install(
        'apt-get',
        `case "$*" in
          *--simulate*) echo 'Inst old [1] (2 Debian [all])'; echo 'Inst new (1 Debian [all])' ;;
          install*) ln -s /lib/systemd/system/old.service /lib/systemd/system/new.service ${wants}; ${ending} ;;
        esac`,
      );
      const { stdout } = await machine.run(
        `mount -t tmpfs none /etc/systemd && mkdir -p ${wants} && ${AS_JOB} ${aptInstall} new; ls ${wants}`,
      );
      expect(stdout).toBe('old.service\n');
    },
  );

  test('unpacks a static busybox, and leaves an installed dynamic busybox alone', async () => {
    const machine = new Machine();
    const folder = join(machine.sbin, 'unpacked');
    machine.install('ldd', 'echo libc.so.6');
    machine.install('dpkg-deb', 'install -D /dev/null $3/usr/bin/busybox');
    const { code } = await machine.run(`need_programs() { :; } && busybox_folder=${folder} && need_tools`);
    expect([code, readdirSync(folder)]).toEqual([0, ['busybox']]);
    expect(machine.asked).not.toContain('install');
  });

  test("shows apt's output only if apt fails", async () => {
    const machine = new Machine();
    const noise = 'echo Unpacking; echo debconf >&2';
    machine.install('apt-get', noise);
    expect(await machine.run('apt_install one')).toEqual({
      code: 0,
      stdout: expect.stringMatching(/^\n==> apt-get install one \(log: .*\)\n$/),
      stderr: '',
    });
    machine.install('apt-get', `${noise}; exit 100`);
    expect(await machine.run('apt_install one')).toMatchObject({ code: 100, stderr: 'Unpacking\ndebconf\n' });
  });

  test('does not replace an installed Docker', async () => {
    const machine = new Machine();
    for (const name of ['dockerd', 'docker']) machine.install(name, '');
    expect((await machine.run('need_engine')).code).toBe(0);
    expect(machine.asked).toBe('');
  });

  test("unpacks Debian's Docker packages once, with a separate directory and package sources", async () => {
    const machine = new Machine();
    const engines = join(machine.sbin, 'engines');
    const fetch = `debian_engines=${engines} && need_debian_engines`;
    machine.install('apt-get', MIRROR);
    for (const run of ['first', 'second']) expect([run, (await machine.run(fetch)).code]).toEqual([run, 0]);
    expect(readdirSync(engines).sort()).toEqual(['bookworm', 'sid', 'trixie']);
    expect(readFileSync(join(engines, 'sid', 'usr/sbin/dockerd'), 'utf8')).toBe('docker.io of sid\n');
    expect(readFileSync(join(engines, 'sid', 'version'), 'utf8')).toBe('1.2.3+sid\n');
    const signed =
      'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://mirror.example/debian/';
    expect(machine.asked.split('\n').sort()).toEqual([
      '',
      ...['bookworm', 'sid', 'trixie'].map((release) => `${signed} ${release} main`),
    ]);
  });

  test('reports an unavailable Docker version and leaves no files behind', async () => {
    const machine = new Machine();
    const engines = join(machine.sbin, 'engines');
    machine.install('apt-get', '[ $1 != indextargets ] || exec echo http://mirror.example/debian/; exit 100');
    const { code, stderr } = await machine.run(`debian_engines=${engines} && need_debian_engines`);
    expect([code, stderr]).toEqual([1, expect.stringContaining('Cannot download docker.io for Debian sid')]);
    expect(readdirSync(engines)).toEqual([]);
  });

  test('installs only the missing tools', async () => {
    const machine = new Machine();
    await machine.run('need_tools sh:dash no-such-command:its-package');
    expect(machine.asked).toContain('its-package');
    expect(machine.asked).not.toContain('dash');
    expect(machine.asked).not.toContain('iputils-ping');
  });

  test('names the missing programs to a user, and finds those in /usr/sbin', async () => {
    const script = `. ${prepare} && need_programs nft:nftables no-such-command:its-package`;
    const { code, stderr } = await tryRun([...AS_NOBODY, 'bash', '--norc', '-c', script]);
    expect([code, stderr]).toEqual([
      1,
      'Missing programs: no-such-command. On Debian or Ubuntu, run: sudo apt-get install its-package\n',
    ]);
  });

  test.each([
    ['as nobody', AS_NOBODY],
    ['without CAP_SYS_ADMIN', without('sys_admin')],
    ['without CAP_NET_ADMIN', without('net_admin')],
  ])(
    '%s, verify.sh starts the default run without privileged tests, and .ci/run fails',
    async (_, asUser) => {
      const clone = emptyClone();
      const chosen = await tryRun([...asUser, join(clone, 'deploy/verify.sh')]);
      expect([chosen.code, chosen.stdout]).toEqual([
        0,
        expect.stringContaining('vitest, selection: unprivileged,default\n'),
      ]);
      const full = await tryRun([...asUser, join(clone, '.ci/run')]);
      expect([full.code, full.stdout]).toEqual([1, '0 passed, 1 failed\n']);
      expect(full.stderr).toContain('needs root');
    },
  );

  test('the demo says how to run it where AppArmor restricts user namespaces', async () => {
    const machine = new Machine();
    machine.install('unshare', 'echo "write failed /proc/self/uid_map" >&2; exit 1');
    const restrict =
      'mount -t tmpfs none /proc/sys/kernel && echo 1 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns';
    const { code, stderr } = await machine.run(`${restrict} && ${demo}`);
    expect([code, machine.asked]).toEqual([1, '']);
    expect(stderr).toMatch(/uid_map.*sudo .*demo\.sh.*docker run .*sudo sysctl kernel\.apparmor/s);
  });

  test.each([
    [
      'Ubuntu',
      'printf "ID=ubuntu\\nID_LIKE=debian\\n" >os && mount --bind os /etc/os-release',
      'needs Debian',
    ],
    [
      'overlayfs',
      'mkdir a b c && mount -t overlay -o lowerdir=a:b none c && export TMPDIR=$PWD/c',
      'overlayfs',
    ],
  ])(
    "on %s, verify.sh --full installs nothing and names the workflows' container",
    async (_, setUp, reason) => {
      const machine = new Machine();
      const verify = join(emptyClone(), 'deploy/verify.sh');
      const { code, stderr } = await machine.run(`cd ${machine.sbin} && ${setUp} && ${verify} --full`);
      expect([code, stderr, machine.asked]).toEqual([1, expect.stringContaining(reason), '']);
      const command = /docker run .*--volume \/tmp .*/.exec(stderr)?.[0] ?? expect.unreachable(stderr);
      expect(readFileSync(action, 'utf8')).toContain(command);
    },
  );

  test('exits 2 on a mistyped demo option before installing anything', async () => {
    for (const words of [['--keeep'], ['--loop'], ['--loop', '0'], ['extra']]) {
      const { code, stderr } = await tryRun([demo, ...words]);
      expect([words, code, stderr]).toEqual([words, 2, expect.stringContaining('usage:')]);
    }
    expect((await tryRun([demo, '--help'])).code).toBe(0);
  });
});
