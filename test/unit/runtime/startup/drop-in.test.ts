import { existsSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { readConfiguredBip } from '../../../../src/runtime/startup/configured-bip.ts';
import { DockerUnit } from '../../../../src/runtime/startup/docker-unit.ts';
import { dropIn, execStart, OPTIONS_FILE, serviceSetting } from '../../../../src/runtime/startup/drop-in.ts';
import { rulesetDropInText } from '../../../../src/runtime/startup/ruleset-drop-in.ts';
import { FileTree } from '../../../support/file-tree.ts';
import { madeDropIn, SHIPPED_DROP_IN } from '../../../support/releases/first-release.ts';
import { execArguments } from '../../../support/unit-file.ts';

/** A root file system with these files, and Docker's unit in it. */
function machine(files: Readonly<Record<string, string>>) {
  const { root } = new FileTree(files);
  return { root, unit: new DockerUnit(root) };
}

const command = async (files: Readonly<Record<string, string>>): Promise<string | undefined> =>
  execStart(await machine(files).unit.texts());

const service = (line: string): string => `[Unit]\nAfter=x\n[Service]\n${line}\n[Install]\nWantedBy=y\n`;
const VENDOR = 'usr/lib/systemd/system/docker.service';
const DROP_INS = 'etc/systemd/system/docker.service.d';

describe("Docker's effective ExecStart", () => {
  test('is read from the unit file', async () => {
    expect(await command({ [VENDOR]: service('ExecStart=/usr/bin/dockerd -H fd://') })).toBe(
      '/usr/bin/dockerd -H fd://',
    );
    expect(await command({})).toBe(undefined);
    expect(await command({ [VENDOR]: service('ExecStart=dockerd\nExecStart=') })).toBe(undefined);
  });

  test('is the only one left after several resets', () => {
    const texts = ['ExecStart=vendor', 'ExecStart=\nExecStart=first', 'ExecStart=\nExecStart=last'].map(
      service,
    );
    expect(serviceSetting(texts, 'ExecStart')).toEqual(['last']);
    expect(execStart([...texts, service('ExecStart=')])).toBe(undefined);
  });

  test('joins continuation lines and ignores comments', async () => {
    const text = service(
      '#ExecStart=no\nExecStart=/usr/bin/dockerd \\\n# why\n  --tls \\\n  -H fd:// $OPTS\nExecStop=x',
    );
    expect(await command({ [VENDOR]: text })).toMatch(/^\/usr\/bin\/dockerd +--tls +-H fd:\/\/ \$OPTS$/);
  });

  test('joins lines that end in CRLF, and ignores hidden files', async () => {
    const files = {
      [VENDOR]: '[Service]\r\nExecStart=dockerd\\\r\n--tls\r\n',
      [`${DROP_INS}/.#override.conf`]: service('ExecStart=\nExecStart=unsaved'),
    };
    expect(await command(files)).toBe('dockerd --tls');
  });

  test("comes from the administrator’s unit or the last drop-in by name, but never from tsflannel's", async () => {
    const files = {
      [VENDOR]: service('ExecStart=vendor'),
      'etc/systemd/system/docker.service': service('ExecStart=administrator'),
    };
    expect(await command(files)).toBe('administrator');
    const dropIns = {
      ...files,
      'usr/lib/systemd/system/docker.service.d/20-last.conf': service('ExecStart=\nExecStart=hidden'),
      [`${DROP_INS}/20-last.conf`]: service('ExecStart=\nExecStart=/opt/dockerd --tls'),
      [`${DROP_INS}/10-machine.conf`]: service('ExecStart=\nExecStart=first'),
      [`${DROP_INS}/30-other.conf`]: service('Environment=A=b'),
      [`${DROP_INS}/tsflannel.conf`]: service('ExecStart=\nExecStart=ours'),
      [`${DROP_INS}/README`]: service('ExecStart=\nExecStart=no drop-in'),
    };
    expect(await command(dropIns)).toBe('/opt/dockerd --tls');
  });
});

const LEASE = { dataDir: '/var/lib/tsflannel', subnetFile: '/run/flannel/subnet.env' };
const DISTRIBUTION = 'dockerd -H fd:// --containerd=/run/containerd/containerd.sock $DOCKER_OPTS';

describe('the Docker drop-in', () => {
  /** The words of the command that systemd starts on a host without a lease. */
  const started = (command: string): string =>
    execArguments(execStart([dropIn(command, LEASE)]) ?? '').join(' ');

  test('keeps the existing command line, whose program decides the SELinux label of docker.sock', () => {
    expect(started('/usr/bin/dockerd -H fd:// --tlsverify')).toBe('/usr/bin/dockerd -H fd:// --tlsverify');
    expect(execStart([dropIn('/usr/bin/dockerd $DOCKER_OPTS', LEASE)])).toBe(
      '/usr/bin/dockerd $DOCKER_OPTS $FLANNEL_DOCKER_OPTS',
    );
  });

  test("finds the next --bip in the lease, and not in the options of Docker's last start", async () => {
    const { unit } = machine({
      [VENDOR]: service('ExecStart=dockerd'),
      [`${DROP_INS}/tsflannel.conf`]: dropIn('dockerd', LEASE),
      [OPTIONS_FILE]: 'FLANNEL_DOCKER_OPTS=--bip=10.5.1.1/24\n',
      [LEASE.subnetFile]: 'FLANNEL_SUBNET=10.5.2.1/24\n',
    });
    expect(await readConfiguredBip(unit)).toEqual({ subnet: '10.5.2.0/24', file: unit.dropInPath });
  });

  test('replaces network options that were added by hand', () => {
    const byHand =
      '/usr/bin/dockerd --bip=10.2.21.1/24 --tls --mtu 1450 --icc=false --ipv6 --fixed-cidr-v6=$FLANNEL_IPV6_SUBNET -H fd://';
    expect(started(byHand)).toBe('/usr/bin/dockerd --tls --icc=false -H fd://');
    expect(started('dockerd --mtunnel=1 --ipv6-like')).toBe('dockerd --mtunnel=1 --ipv6-like');
  });

  test.each([
    ['an IPv6 range that is not the lease', 'dockerd --ipv6 --fixed-cidr-v6=fd00::/64'],
    ['an option inside a quoted argument', "dockerd --label 'note=was  --mtu=1400'"],
  ])('keeps %s', (_, command) => {
    expect(dropIn(command, LEASE)).toContain(`ExecStart=${command} $FLANNEL_DOCKER_OPTS\n`);
  });

  test("respects systemd's command prefix characters", () => {
    const line = (command: string) => execStart([dropIn(command, LEASE)]);
    expect(line('-/usr/bin/dockerd -H fd://')).toBe('-/usr/bin/dockerd -H fd:// $FLANNEL_DOCKER_OPTS');
    expect(line('@/usr/bin/dockerd docker -H fd://')).toBe('/usr/bin/dockerd -H fd:// $FLANNEL_DOCKER_OPTS');
    expect(line('+:/usr/bin/dockerd --label $x')).toBe('+/usr/bin/dockerd --label $$x $FLANNEL_DOCKER_OPTS');
  });

  test('quotes paths for the shell that waits for the lease, and not for EnvironmentFile', () => {
    const text = dropIn(DISTRIBUTION, { dataDir: '/srv/my data', subnetFile: "/run/it's $5 100%" });
    expect(text).toContain('\nEnvironmentFile=-/srv/my data/subnet.env\n');
    expect(text).toContain('test ! -e "/srv/my data/dataplane.json" ||');
    expect(text).toContain(String.raw`--subnet-file "/run/it\'s \\$$5 100%%"; }'`);
  });

  test("matches the file in deploy for the distributions' unit", () => {
    const shipped = readFileSync(
      new URL('../../../../deploy/docker-tsflannel.conf', import.meta.url),
      'utf8',
    );
    expect(shipped).toBe(dropIn(DISTRIBUTION, LEASE));
  });

  test("is written to systemd's drop-in directory, and is world-readable", async () => {
    const { root, unit } = machine({ [VENDOR]: service('ExecStart=dockerd') });
    expect(await unit.readDropIn()).toBe(undefined);
    await unit.writeDropIn('text\n');
    expect(await unit.readDropIn()).toBe('text\n');
    const path = join(root, DROP_INS, 'tsflannel.conf');
    expect([unit.dropInPath, statSync(path).mode & 0o777]).toEqual([path, 0o644]);
  });
});

describe('when the lease is released', () => {
  const OURS = `${DROP_INS}/tsflannel.conf`;
  const command = '/usr/sbin/dockerd -H fd:// $DOCKER_OPTS';
  const vendor = { [VENDOR]: service(`ExecStart=${command}`) };
  const families = { ipv4: true, ipv6: false };
  const made = madeDropIn(command, { ...LEASE, ...families });

  test.each([
    ['generated on this host', dropIn(command, LEASE)],
    ["generated before Docker's unit changed", dropIn('dockerd --of-then', LEASE)],
    ['that was copied', dropIn(DISTRIBUTION, LEASE)],
    ['generated by the first release', made],
    ['for dual stack', madeDropIn(command, { ...LEASE, ...families, ipv6: true })],
    ['for IPv6', madeDropIn(command, { ...LEASE, ipv4: false, ipv6: true })],
    ['that the first release shipped', SHIPPED_DROP_IN],
  ])('a drop-in %s is removed with its directory', async (_, text) => {
    const { root, unit } = machine({ ...vendor, [OURS]: text });
    expect(await unit.readersOf(LEASE.subnetFile)).toEqual([unit.dropInPath]);
    expect(await unit.removeDropIn(LEASE.subnetFile)).toBe(true);
    expect([existsSync(join(root, DROP_INS)), existsSync(join(root, VENDOR))]).toEqual([false, true]);
    expect(await unit.readersOf(LEASE.subnetFile)).toEqual([]);
    expect(await unit.removeDropIn(LEASE.subnetFile)).toBe(false);
  });

  test.each([
    ['with an extra line', `${dropIn(command, LEASE)}Environment=HTTP_PROXY=x\n`],
    ['with another flag', dropIn(command, LEASE).replace('$DOCKER_OPTS', '$DOCKER_OPTS --tls')],
    ['of the first release with an extra line', `${made}Environment=HTTP_PROXY=x\n`],
    ['of the first release with another flag', made.replace('$DOCKER_OPTS', '$DOCKER_OPTS --tls')],
    ['from another program', `[Service]\nEnvironmentFile=-${LEASE.subnetFile}\n`],
  ])('a drop-in %s is kept and reported', async (_, text) => {
    const { unit } = machine({ ...vendor, [OURS]: text });
    expect(await unit.removeDropIn(LEASE.subnetFile)).toBe(false);
    expect(await unit.readDropIn()).toBe(text);
    expect(await unit.readersOf(LEASE.subnetFile)).toEqual([unit.dropInPath]);
  });

  test('foreign drop-ins and those of an agent with other directories are kept', async () => {
    const other = `${DROP_INS}/proxy.conf`;
    const { root, unit } = machine({ ...vendor, [OURS]: dropIn(command, LEASE), [other]: service('Nice=1') });
    expect(await unit.removeDropIn('/run/other/subnet.env')).toBe(false);
    expect(await unit.readersOf('/run/other/subnet.env')).toEqual([]);
    expect(await unit.removeDropIn(LEASE.subnetFile)).toBe(true);
    expect(existsSync(join(root, other))).toBe(true);
  });
});

test('the command of a boot filter, which "systemctl status" always shows, lacks the text of its failure', () => {
  const text = rulesetDropInText('docker.service', { comment: '#', table: 'tsflannel', tables: [] });
  const [settings, command] = text.split('ExecStartPre=');
  expect(settings).toContain('Cannot load');
  expect(command).not.toContain('Cannot load');
});
