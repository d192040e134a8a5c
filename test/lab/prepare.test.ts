import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { afterAll, describe, expect, test } from 'vitest';
import { type RunResult, tryRun } from './command.ts';

const prepare = fileURLToPath(new URL('../../deploy/prepare.sh', import.meta.url));
const demo = fileURLToPath(new URL('../../deploy/demo.sh', import.meta.url));
const verify = fileURLToPath(new URL('../../deploy/verify.sh', import.meta.url));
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

  constructor(aptExitCode = 0) {
    mkdirSync(this.sbin);
    this.install(
      'apt-get',
      `echo "$@" >>$log\nsh /usr/sbin/policy-rc.d; echo "policy $?" >>$log\nexit ${aptExitCode}`,
    );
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

describe('machine preparation for the demo and tests', () => {
  test('keeps apt from starting services, and removes that policy afterwards', async () => {
    const machine = new Machine();
    expect((await machine.run('apt_install one two')).code).toBe(0);
    expect(machine.asked).toBe(
      'update -qq\npolicy 101\ninstall -o DPkg::Lock::Timeout=300 -qq --yes --no-install-recommends one two\npolicy 101\n',
    );
    expect(existsSync(machine.policy)).toBe(false);
  });

  test('restores an existing apt service policy, even after a failure', async () => {
    const machine = new Machine(100);
    writeFileSync(machine.policy, '#!/bin/sh\nexit 7\n');
    expect((await machine.run('apt_install one')).code).not.toBe(0);
    expect(machine.asked).toBe('update -qq\npolicy 101\n');
    expect(readFileSync(machine.policy, 'utf8')).toBe('#!/bin/sh\nexit 7\n');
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

  test('gives a clear error without root or without permission to create namespaces', async () => {
    const source = ['bash', '--norc', '-c', `. ${prepare} && need_root`];
    const user = await tryRun(['setpriv', '--reuid', '65534', '--clear-groups', ...source]);
    expect([user.code, user.stderr]).toEqual([1, expect.stringContaining('Run it as root')]);
    const caps = ['--bounding-set', '-sys_admin', '--inh-caps', '-sys_admin'];
    const contained = await tryRun(['setpriv', ...caps, ...source]);
    expect([contained.code, contained.stderr]).toEqual([1, expect.stringContaining('CAP_SYS_ADMIN')]);
  });

  test.each([
    [
      'Ubuntu',
      'printf "ID=ubuntu\\nID_LIKE=debian\\n" >os && mount --bind os /etc/os-release',
      'need Debian',
    ],
    [
      'overlayfs',
      'mkdir a b c && mount -t overlay -o lowerdir=a:b none c && export TMPDIR=$PWD/c',
      'overlayfs',
    ],
  ])("on %s, verify.sh installs nothing and names the workflows' container", async (_, setUp, reason) => {
    const machine = new Machine();
    machine.install('unshare', 'exit 1'); // without the check, the script must not run this test again
    const { code, stderr } = await machine.run(`cd ${machine.sbin} && ${setUp} && ${verify}`);
    expect([code, stderr, machine.asked]).toEqual([1, expect.stringContaining(reason), '']);
    const command = /docker run .*--volume \/tmp .*/.exec(stderr)?.[0] ?? expect.unreachable(stderr);
    expect(readFileSync(action, 'utf8')).toContain(command);
  });

  test('exits 2 on a mistyped demo option before installing anything', async () => {
    for (const words of [['--keeep'], ['--loop'], ['--loop', '0'], ['extra']]) {
      const { code, stderr } = await tryRun([demo, ...words]);
      expect([words, code, stderr]).toEqual([words, 2, expect.stringContaining('usage:')]);
    }
    expect((await tryRun([demo, '--help'])).code).toBe(0);
  });
});
