import { execFileSync, spawnSync } from 'node:child_process';
import {
  cpSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { afterAll, describe, expect, test } from 'vitest';
import { unitText } from '../../src/cli/service/unit-text.ts';
import { TABLE_NAMES } from '../../src/linux/firewall/nft/nft-description.ts';
import { parseEnvironmentFile } from '../../src/linux/systemd/environment-file.ts';
import { OPTIONS_FILE } from '../../src/runtime/startup/drop-in.ts';
import { needProgram } from '../support/installed.ts';
import { SHIPPED_DROP_IN } from '../support/releases/first-release.ts';
import { execArguments, parseUnit } from '../support/unit-file.ts';

const deploy = fileURLToPath(new URL('../../deploy/', import.meta.url));
const scratch = mkdtempSync(join(tmpdir(), 'tsflannel-deploy-'));
const optionsFile = join(scratch, 'options.env');
afterAll(() => rmSync(scratch, { recursive: true }));

const shippedService = readFileSync(join(deploy, 'tsflannel.service'), 'utf8');
const service = parseUnit(shippedService);
const dropIn = parseUnit(readFileSync(join(deploy, 'docker-tsflannel.conf'), 'utf8'));

function values(unit: typeof service, key: string): readonly string[] {
  return unit.filter((setting) => setting.key === key).map(({ value }) => value);
}

/** Runs the unit's last ExecStart with fakes of dockerd and node on the PATH, which print their arguments. */
function runExecStart(
  unit: typeof service,
  env: Record<string, string>,
): { code: number | null; out: string; err: string } {
  const bin = mkdtempSync(join(scratch, 'bin-'));
  for (const name of ['dockerd', 'node']) {
    writeFileSync(join(bin, name), '#!/bin/sh\nprintf "%s\\n" "$0" "$@"\n', { mode: 0o755 });
  }
  mkdirSync(join(bin, 'lib'));
  writeFileSync(join(bin, 'lib', 'main.js'), '', { mode: 0o755 });
  symlinkSync(join(bin, 'lib', 'main.js'), join(bin, 'tsflannel'));
  const [file = '', ...args] = execArguments(values(unit, 'ExecStart').at(-1) ?? '', env);
  const { status, stdout, stderr } = spawnSync(file, args, {
    env: { PATH: `${bin}:/usr/bin:/bin`, ...env },
    encoding: 'utf8',
  });
  return { code: status, out: stdout.replaceAll(bin, ''), err: stderr };
}

/** Runs the drop-in's last ExecStartPre, and returns the variables of the file that it writes. */
function runOptionsStep(env: Record<string, string>, umask = '022'): Record<string, string> {
  rmSync(optionsFile, { force: true });
  const line = (values(dropIn, 'ExecStartPre').at(-1) ?? '')
    .replace(/^[-+]+/, '')
    .replace(OPTIONS_FILE, optionsFile);
  execFileSync('/bin/sh', ['-c', `umask ${umask}; exec "$@"`, 'sh', ...execArguments(line)], { env });
  return parseEnvironmentFile(readFileSync(optionsFile, 'utf8'));
}

/** `systemd-analyze` complains on stderr and, for some mistakes, by its exit code only. */
function verify(...units: readonly string[]): string {
  const { status, stdout, stderr } = spawnSync('systemd-analyze', ['verify', ...units], {
    encoding: 'utf8',
  });
  const complaints = `${stdout}${stderr}`
    .split('\n')
    .filter((line) => /tsflannel|docker\.service/.test(line));
  return `${status}${complaints.join('\n')}`;
}

describe('tsflannel.service', () => {
  test('is a valid systemd unit', (context) => {
    needProgram(context, 'systemd-analyze');
    expect(verify(join(deploy, 'tsflannel.service'))).toBe('0');
    const broken = join(mkdtempSync(join(scratch, 'broken-')), 'tsflannel.service');
    writeFileSync(broken, '[Service]\nExecStart=/bin/true\nTpye=notify\n');
    expect(verify(broken)).toMatch(/Tpye/);
  });

  test('starts the installed program', () => {
    expect(runExecStart(service, {})).toEqual({
      code: 0,
      out: '/node\n/lib/main.js\nagent\n',
      err: '',
    });
  });

  test.each([
    ['shipped', shippedService],
    ['installed', unitText(shippedService, '/opt/node', '/opt/main.js')],
  ])("as %s, starts with a program that Red Hat's SELinux policy takes for no init script", (_, text) => {
    expect(values(parseUnit(text), 'ExecStart')).toEqual([expect.stringMatching(/^\/usr\/bin\/env /)]);
  });

  test('fails where tsflannel is not on the PATH', () => {
    const { code, out } = runExecStart(service, { PATH: '/usr/bin:/bin' });
    expect([code, out]).toEqual([127, '']);
    expect(values(service, 'RestartPreventExitStatus')).toEqual(['127']);
  });

  test('has the settings that the agent requires', () => {
    const wanted: Record<string, string> = {
      Type: 'notify',
      Before: 'docker.service snap.docker.dockerd.service',
      After: 'network-online.target remote-fs.target modprobe@ip_tables.service modprobe@ip6_tables.service',
      Wants: 'network-online.target modprobe@ip_tables.service modprobe@ip6_tables.service',
      CPUWeight: '1000',
      Restart: 'always',
      RuntimeDirectory: 'tsflannel flannel',
      RuntimeDirectoryPreserve: 'yes',
      StateDirectory: 'tsflannel',
      StateDirectoryMode: '0700',
      CapabilityBoundingSet: 'CAP_NET_ADMIN CAP_NET_RAW CAP_BPF CAP_CHOWN',
      LimitMEMLOCK: 'infinity',
    };
    for (const [key, value] of Object.entries(wanted))
      expect([key, ...values(service, key)]).toEqual([key, value]);
    const [storeSize] = values(service, 'FileDescriptorStoreMax');
    expect(values(service, 'Environment')).toEqual([
      'UV_THREADPOOL_SIZE=6',
      `FDSTORE=${storeSize}`,
      'AGENT_WATCHDOG_SEC=30',
    ]);
  });

  test("allows writes to /proc/sys/net, V8's JIT compiler, and access to the host network", () => {
    for (const key of ['ProtectKernelTunables', 'MemoryDenyWriteExecute', 'PrivateNetwork', 'ProtectSystem'])
      expect([key, ...values(service, key)]).toEqual(key === 'ProtectSystem' ? [key, 'full'] : [key]);
  });
});

describe('the docker drop-in', () => {
  test.each(['000', '077'])("lets all read and only root write Docker's options under UMask=%s", (umask) => {
    runOptionsStep({}, umask);
    expect(statSync(optionsFile).mode & 0o777).toBe(0o644);
  });

  const lease = { FLANNEL_SUBNET: '10.5.7.1/24', FLANNEL_MTU: '1450' };
  const distribution = '-H\nfd://\n--containerd=/run/containerd/containerd.sock\n';

  test("is valid for systemd on top of a distribution's unit", (context) => {
    needProgram(context, 'systemd-analyze');
    const unit = [
      '[Service]\nType=notify\nEnvironmentFile=-/etc/default/docker',
      'ExecStart=/bin/true -H fd:// --containerd=/run/containerd/containerd.sock $DOCKER_OPTS\n',
    ].join('\n');
    writeFileSync(join(scratch, 'docker.service'), unit);
    mkdirSync(join(scratch, 'docker.service.d'));
    // systemd-analyze looks for the program, and this machine may have no Docker.
    const text = readFileSync(join(deploy, 'docker-tsflannel.conf'), 'utf8').replace('=dockerd', '=true');
    writeFileSync(join(scratch, 'docker.service.d', 'tsflannel.conf'), text);
    expect(verify(join(scratch, 'docker.service'))).toBe('0');
  });

  test.each([
    ['an IPv4 lease', lease, '--bip=10.5.7.1/24\n--mtu=1450\n'],
    [
      'both families',
      { ...lease, FLANNEL_IPV6_SUBNET: 'fd00:7::1/64' },
      '--bip=10.5.7.1/24\n--mtu=1450\n--ipv6\n--fixed-cidr-v6=fd00:7::1/64\n',
    ],
    ['no lease', {}, ''],
    ['empty values', { FLANNEL_SUBNET: '', FLANNEL_MTU: '' }, ''],
  ])('adds the options of %s to the flags of the distribution', (_, env, options) => {
    const started = (more: Readonly<Record<string, string>>) =>
      runExecStart(dropIn, { ...runOptionsStep(env), ...more });
    expect(started({})).toEqual({ code: 0, out: `/dockerd\n${distribution}${options}`, err: '' });
    expect(started({ DOCKER_OPTS: '--debug --icc=false' }).out).toBe(
      `/dockerd\n${distribution}--debug\n--icc=false\n${options}`,
    );
  });

  test.each([
    ['code=exited ; status=124', true],
    ['code=killed ; status=9/KILL', true],
    ['code=exited ; status=0', false],
    ['code=exited ; status=1', false],
  ])('tells whether a refresh that ended with %s has timed out', (ending, hasTimedOut) => {
    const [refresh = '', report = ''] = values(dropIn, 'ExecStartPre');
    const bin = mkdtempSync(join(scratch, 'bin-'));
    writeFileSync(join(bin, 'systemctl'), '#!/bin/sh\nprintf "%s\\n" "$SHOWN"\n', { mode: 0o755 });
    const shown = [`${execArguments(refresh).join(' ')} ; ${ending}`, `${report} ; code=(null) ; status=0/0`];
    const SHOWN = shown.map((step) => `ExecStartPre={ argv[]=${step} }`).join('\n');
    const [program = '', ...words] = execArguments(report.replace(/^[-+]+/, '').replace('%n', 'docker'));
    const [, name = '', text] = /^"(\w+)=(.*)"$/.exec(values(dropIn, 'Environment').join()) ?? [];
    const logged = execFileSync(program, words, { env: { PATH: bin, SHOWN, [name]: text } }).toString();
    expect(logged.includes('timed out')).toBe(hasTimedOut);
  });

  test('has no warning in its commands, which "systemctl status" shows on a healthy host', () => {
    expect(values(dropIn, 'ExecStartPre').join()).not.toMatch(/timed out|tsflannel: /);
  });

  test('neither needs nor starts the agent', () => {
    for (const key of ['Requires', 'Wants', 'BindsTo']) expect([key, ...values(dropIn, key)]).toEqual([key]);
    // The "-" makes systemd ignore a failure.
    expect(values(dropIn, 'ExecStartPre')).toEqual([
      expect.stringMatching(/^-.* timeout /),
      expect.stringMatching(/^-/),
      expect.stringMatching(/^-/),
      expect.stringMatching(/^-/),
    ]);
    expect(values(dropIn, 'EnvironmentFile')).toEqual([
      `-${OPTIONS_FILE}`,
      '-/var/lib/tsflannel/subnet.env',
      '-/run/flannel/subnet.env',
    ]);
  });
});

describe('a purge of the Debian package', () => {
  const script = readFileSync(join(deploy, 'debian/postrm'), 'utf8');
  const [freeDocker = ''] = /^free_docker\(\) \{[\s\S]*?^\}$/m.exec(script) ?? [];
  const shipped = readFileSync(join(deploy, 'docker-tsflannel.conf'), 'utf8');

  test.each([
    ['an unmodified one is removed', shipped, []],
    ['an edited one is kept', `${shipped}Nice=1\n`, ['tsflannel.conf']],
    ['one from the first release is moved aside', SHIPPED_DROP_IN, ['tsflannel.conf.dpkg-old']],
  ])('handles a Docker drop-in: %s', (_, text, left) => {
    const units = mkdtempSync(join(scratch, 'units-'));
    writeFileSync(join(units, 'tsflannel.conf'), text);
    const { status, stderr } = spawnSync('sh', ['-ec', `units=$1\n${freeDocker}\nfree_docker`, 'sh', units], {
      encoding: 'utf8',
    });
    expect([status, stderr === '', readdirSync(units)]).toEqual([0, left.length === 0, left]);
  });
});

describe('npm-prepare.sh', () => {
  /** Runs the script in `clone`, with an npm that prints its command. */
  function prepare(prefix: string, clone: string): string {
    writeFileSync(join(prefix, 'npm'), '#!/bin/sh\necho "npm $1 $2"\n', { mode: 0o755 });
    return execFileSync(join(deploy, 'build/npm-prepare.sh'), {
      cwd: clone,
      encoding: 'utf8',
      env: { PATH: `${prefix}:${process.env['PATH']}`, npm_config_global_prefix: prefix },
    });
  }

  test('installs the build tools that are missing, and builds', () => {
    const clone = mkdtempSync(join(scratch, 'clone-'));
    expect(prepare(clone, clone)).toBe('npm ci --global=false\nnpm run prepack\n');
  });

  test.each([
    [
      "replaces a global link to npm's temporary clone, and its links to source files",
      '_cacache/tmp/git-cloneAbC123',
      false,
    ],
    ["keeps a global link to the user's own clone, and its manual", 'tsflannel', true],
  ])('%s', (_, folder, isKept) => {
    const prefix = mkdtempSync(join(scratch, 'prefix-'));
    const clone = join(prefix, folder);
    mkdirSync(join(clone, 'dist/src'), { recursive: true });
    writeFileSync(join(clone, 'dist/src/main.js'), '');
    writeFileSync(join(clone, 'package.json'), '{ "files": ["README.md"] }');
    writeFileSync(join(clone, 'README.md'), '[source](src)');
    mkdirSync(join(prefix, 'lib/node_modules'), { recursive: true });
    const installed = join(prefix, 'lib/node_modules/tsflannel');
    symlinkSync(clone, installed);
    prepare(prefix, clone);
    expect(lstatSync(installed).isSymbolicLink()).toBe(isKept);
    expect(readFileSync(join(clone, 'README.md'), 'utf8')).toBe(isKept ? '[source](src)' : 'source (`src`)');
  });
});

test('every package that npm installs on a host is in the tarball, or required by its exact version', () => {
  type Versions = Readonly<Record<string, string>>;
  interface Locked {
    readonly dev?: true;
    readonly inBundle?: true;
    readonly dependencies?: Versions;
    readonly optionalDependencies?: Versions;
  }
  const lock = JSON.parse(readFileSync(join(deploy, '../package-lock.json'), 'utf8'));
  const ranges = Object.values<Locked>(lock.packages)
    .filter(({ dev, inBundle }) => !dev && !inBundle)
    .flatMap((each) => Object.entries({ ...each.dependencies, ...each.optionalDependencies }))
    .filter(([, version]) => !/^\d+\.\d+\.\d+$/.test(version));
  expect(ranges).toEqual([]);
});

test.each([
  [[], 'Name at least one host'],
  [['a b'], 'is not a host'],
  [['a', '-i'], '-i needs a value'],
  [['--wait', '1m', 'a'], '--wait needs 1 to 9999 seconds'],
  [['--prefix=', 'a'], '--prefix needs an absolute path'],
  [['--prefix', '/opt; id', 'a'], '--prefix needs an absolute path'],
  [['--force', 'a'], 'Unknown option --force'],
  [['--init', 'a', '--encryption', 'wireguard'], 'Options for init go after --'],
  [['--init', '--join', 'a', 'b'], '--init cannot be used with --join'],
  [['--join', 'a'], 'Name at least one host after the voter'],
  [['--join', '-oProxyJump=x', 'a'], '--join needs a voter'],
  [['--join', 'a', 'b', '--', '--learner'], 'need --init'],
])('install-over-ssh.sh rejects the arguments %j', (words, text) => {
  const { status, stderr } = spawnSync(join(deploy, 'install-over-ssh.sh'), words, { encoding: 'utf8' });
  expect([status, stderr]).toEqual([2, expect.stringContaining(text)]);
});

test('install-over-ssh.sh copies a release whose owner has a user id of Active Directory', () => {
  const cwd = mkdtempSync(join(scratch, 'release-'));
  cpSync(join(deploy, 'install-over-ssh.sh'), join(cwd, 'install-over-ssh.sh'));
  const archives = ['tsflannel-1.2.3-linux-x64.tar.gz', 'tsflannel-1.2.3-linux-arm64.tar.gz'];
  for (const archive of archives) writeFileSync(join(cwd, archive), 'the archive');
  writeFileSync(join(cwd, 'SHA256SUMS'), archives.join('\n'));
  const fakes = {
    ssh: 'shift $(($# - 1)); unset TAR_OPTIONS; eval "$1"',
    sudo: '"$@"',
    'install.sh': '[ "$1" = --check ] || cat "$(dirname "$0")"/*.tar.gz',
  };
  for (const [name, body] of Object.entries(fakes))
    writeFileSync(join(cwd, name), `#!/bin/sh\n${body}\n`, { mode: 0o755 });
  // Only root could really give the files to that user.
  const env = {
    PATH: `${cwd}:${process.env['PATH']}`,
    TAR_OPTIONS: '--owner=ann:1234567890 --group=staff:1234567890',
  };
  const { status, stdout, stderr } = spawnSync('./install-over-ssh.sh', ['a'], {
    cwd,
    env,
    encoding: 'utf8',
  });
  expect([status, stdout, stderr]).toEqual([0, '==> a\nthe archive', '']);
});

test('no required package excludes macOS, where contributors build and lint', () => {
  const read = (name: string) => JSON.parse(readFileSync(join(deploy, '..', name), 'utf8'));
  const packages = [read('package.json'), ...Object.values(read('package-lock.json').packages)];
  expect(packages.filter(({ os, optional }) => os !== undefined && !optional)).toEqual([]);
});

test('release.sh builds the archives without dpkg-deb, restricts the npm package to Linux, and links out/latest to them', () => {
  const cwd = mkdtempSync(join(scratch, 'clone-'));
  for (const folder of ['bin', 'deploy/archive']) mkdirSync(join(cwd, folder), { recursive: true });
  for (const script of [
    'release/release.sh',
    'release/sources.sh',
    'release/manual-links.mjs',
    'install.sh',
    'install-over-ssh.sh',
  ])
    cpSync(join(deploy, script), join(cwd, 'deploy', script));
  for (const folder of ['container', 'kubernetes'])
    cpSync(join(deploy, folder), join(cwd, 'deploy', folder), { recursive: true });
  writeFileSync(join(cwd, 'README.md'), '[source](src)');
  writeFileSync(
    join(cwd, 'package.json'),
    '{ "name": "tsflannel", "version": "1.2.3", "files": ["README.md"] }',
  );
  const programs = {
    'bin/node': `exec '${process.execPath}' "$@"`,
    'bin/npm': `PATH='${process.env['PATH']}' npm --cache '${cwd}/cache' --no-update-notifier "$@"`,
    'deploy/archive/build.sh': ': >"$2/tsflannel-$3.tar.gz"',
  };
  for (const [path, body] of Object.entries(programs))
    writeFileSync(join(cwd, path), `#!/bin/sh\n${body}\n`, { mode: 0o755 });
  const tools = 'chmod cp dirname find gzip ln ls mkdir mktemp mv rm sed sha256sum sort tar touch';
  const release = 'PATH=$PWD/bin deploy/release/release.sh';
  const script = `for tool in ${tools}; do ln -s "$(command -v $tool)" bin; done; ${release}; ${release}`;
  const { status, stderr } = spawnSync('sh', ['-ec', script], { cwd, encoding: 'utf8' });
  expect([status, stderr]).toEqual([0, expect.stringContaining('Skipping the Debian packages')]);
  expect(readdirSync(join(cwd, 'out/latest')).sort()).toEqual([
    '.sources',
    'SHA256SUMS',
    'install-over-ssh.sh',
    'install.sh',
    'tsflannel-1.2.3.tgz',
    'tsflannel-arm64.tar.gz',
    'tsflannel-x64.tar.gz',
  ]);

  const output = (line: string): string => execFileSync('sh', ['-ec', line], { cwd, encoding: 'utf8' });
  const packed = (name: string): string => output(`tar -xzOf out/latest/tsflannel-1.2.3.tgz package/${name}`);
  expect(JSON.parse(packed('package.json'))).toMatchObject({ version: '1.2.3', os: ['linux'] });
  expect(packed('README.md')).toBe('source (`src`)');
  expect(output('cat out/latest/.sources')).toBe(output('deploy/release/sources.sh'));

  output(`RELEASE_IMAGE=example.com/tsflannel:1.2.3 ${release} 2>&1`);
  expect(output('grep image: out/latest/compose.yaml')).toBe('    image: example.com/tsflannel:1.2.3\n');
  expect(output('cd out/latest; sha256sum --check SHA256SUMS')).toMatch(/^compose.*kubernetes\.yaml: OK/s);
});

test('install.sh takes no release from a directory that anybody can write to', () => {
  const directory = mkdtempSync(join(scratch, 'shared-'));
  cpSync(join(deploy, 'install.sh'), join(directory, 'install.sh'));
  writeFileSync(join(directory, 'SHA256SUMS'), '');
  const script = 'chmod 1777 . && sh install.sh';
  const { status, stderr } = spawnSync('sh', ['-c', script], { cwd: directory, encoding: 'utf8' });
  expect([status, stderr]).toEqual([2, expect.stringContaining('Anybody can write to')]);
});

test('a purge of the Debian package deletes every table but the routing filter, also after the program is gone', () => {
  const script = readFileSync(join(deploy, 'debian/postrm'), 'utf8');
  const suffixes = /for table in '' (.*?); do/.exec(script)?.[1]?.split(' ') ?? [];
  const deleted = ['', '-networks', ...suffixes].map((suffix) => `tsflannel${suffix}`);
  // The routing filter stays, because the purge leaves forwarding on.
  expect([...deleted, 'tsflannel-routing'].sort()).toEqual(TABLE_NAMES.toSorted());
});

test("a release's Kubernetes manifests name its image, and no other", () => {
  const folder = mkdtempSync(join(scratch, 'manifests-'));
  const script = join(deploy, 'kubernetes/name-image.sh');
  expect(spawnSync(script, ['a|b', folder]).status).toBe(2);
  execFileSync(script, ['example.com/tsflannel:1', folder]);
  const images = readdirSync(folder).flatMap(
    (name) => readFileSync(join(folder, name), 'utf8').match(/image: .*/g) ?? [],
  );
  expect(images).toEqual(Array(3).fill('image: example.com/tsflannel:1'));
});

test.each(['tsflannel.yaml', 'takeover.yaml', 'go-back.yaml'])(
  "%s gives its container the SELinux type that may write to the host's folders",
  (name) => {
    const manifest = readFileSync(join(deploy, 'kubernetes', name), 'utf8');
    expect(manifest).toMatch(/^ {10}securityContext:\n( {12}.*\n)* {12}seLinuxOptions: \{ type: spc_t \}$/m);
  },
);

test('the built program writes completions without native code, as a release for another architecture needs', () => {
  const words = ['--no-addons', join(deploy, '../dist/src/main.js'), 'completion', 'bash'];
  const { status, stderr } = spawnSync(process.execPath, words, { encoding: 'utf8' });
  expect({ status, stderr }).toEqual({ status: 0, stderr: '' });
});
