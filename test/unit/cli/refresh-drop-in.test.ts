import { readFileSync } from 'node:fs';
import { describe, expect, test, vi } from 'vitest';
import { applyDropIn } from '../../../src/cli/docker/docker-apply.ts';
import { refreshDropIn } from '../../../src/cli/docker/refresh-drop-in.ts';
import { DockerUnit } from '../../../src/runtime/startup/docker-unit.ts';
import { dropIn, OPTIONS_FILE } from '../../../src/runtime/startup/drop-in.ts';
import { FileTree } from '../../support/file-tree.ts';
import { madeDropIn, SHIPPED_DROP_IN } from '../../support/releases/first-release.ts';
import { oldDropIn, wrappingDropIn } from '../../support/releases/old-drop-in.ts';
import { IPV4_OPTIONS } from '../../support/samples/daemon-settings.ts';

const DROP_INS = 'etc/systemd/system/docker.service.d';
const PLACES = { dataDir: '/var/lib/tsflannel', subnetFile: '/run/flannel/subnet.env' };
const OTHER_PLACES = { dataDir: '/srv/my data', subnetFile: "/run/it's $5 100%" };
const COMMAND = '/usr/bin/dockerd -H fd:// --containerd=/run/containerd/containerd.sock';
const PORTABLE = 'dockerd -H fd:// --containerd=/run/containerd/containerd.sock $DOCKER_OPTS';
const WITH_TCP = `${COMMAND} -H tcp://0.0.0.0:2375`;

const override = (command: string): string => `[Service]\nExecStart=\nExecStart=${command}\n`;

function hostWith(text: string, files: Record<string, string> = {}, name = 'tsflannel.conf') {
  const tree = new FileTree({
    'lib/systemd/system/docker.service': `[Service]\nExecStart=${COMMAND}\n`,
    'usr/bin/dockerd': '',
    [`${DROP_INS}/${name}`]: text,
    ...files,
  });
  const unit = new DockerUnit(tree.root);
  const reload = vi.fn(async () => undefined);
  const read = (): string => readFileSync(tree.path(`${DROP_INS}/${name}`), 'utf8');
  async function refresh() {
    const { notes } = await refreshDropIn(unit, { reload });
    return { text: read(), reloads: reload.mock.calls.length, said: notes.join('\n') };
  }
  return { unit, reload, read, refresh };
}

describe('a current drop-in', () => {
  test.each([WITH_TCP, '/usr/sbin/dockerd -H fd://', `-${COMMAND}`, `${COMMAND} $EXTRA`])(
    'takes the command %s once, and keeps its paths',
    async (command) => {
      const host = hostWith(dropIn(COMMAND, OTHER_PLACES), {
        [`${DROP_INS}/override.conf`]: override(command),
      });
      const text = dropIn(command, OTHER_PLACES);
      expect(await host.refresh()).toMatchObject({ text, reloads: 1 });
      expect(await host.refresh()).toEqual({ text, reloads: 1, said: '' });
    },
  );

  test.each(['tsflannel.conf', 'docker-tsflannel.conf'])('named %s loses a removed option', async (name) => {
    const { text, said } = await hostWith(dropIn(WITH_TCP, PLACES), {}, name).refresh();
    expect(text).toBe(dropIn(COMMAND, PLACES));
    expect(said).toContain('Removed from the unit: -H tcp://0.0.0.0:2375.');
  });

  test('from configuration management stays while it starts the same command', async () => {
    const text = dropIn(PORTABLE, PLACES);
    expect(await hostWith(text).refresh()).toEqual({ text, reloads: 0, said: '' });
    for (const files of [
      { 'usr/local/bin/dockerd': '' },
      { [`${DROP_INS}/env.conf`]: '[Service]\nEnvironment=DOCKER_OPTS=-D\n' },
    ])
      expect((await hostWith(text, files).refresh()).text).toBe(dropIn(COMMAND, PLACES));
  });

  test('is restored if systemd does not reload, so that the next start tries again', async () => {
    const host = hostWith(dropIn(WITH_TCP, PLACES));
    host.reload.mockRejectedValueOnce(new Error('rate limit'));
    await expect(host.refresh()).rejects.toThrow('rate limit');
    expect(await host.refresh()).toMatchObject({ text: dropIn(COMMAND, PLACES), reloads: 2 });
  });

  test('is reported if a later drop-in replaces its command without a --bip', async () => {
    const withLater = (command: string) =>
      hostWith(dropIn(COMMAND, PLACES), { [`${DROP_INS}/user.conf`]: override(command) });
    expect((await withLater(COMMAND).refresh()).said).toMatch(/without --bip.*user\.conf replaces/);
    expect((await withLater(`${COMMAND} --bip=10.5.1.1/24`).refresh()).said).toBe('');
  });

  test.each(['ExecStartPre', 'EnvironmentFile'])(
    'is reported if a later drop-in empties %s, unless Docker has another --bip',
    async (setting) => {
      const reset = `[Service]\n${setting}=\nEnvironmentFile=${PLACES.subnetFile}\n`;
      const lease = { [PLACES.subnetFile]: 'FLANNEL_SUBNET=10.5.1.1/24\n' };
      const said = async (files: Record<string, string>): Promise<string> =>
        (await hostWith(dropIn(COMMAND, PLACES), { ...lease, ...files }).refresh()).said;
      const later = { [`${DROP_INS}/user.conf`]: reset };
      expect(await said(later)).toMatch(new RegExp(`without --bip.*user\\.conf replaces the ${setting} `));
      expect(await said({ ...later, 'etc/docker/daemon.json': '{"bip": "10.5.1.1/24"}' })).toBe('');
      expect(await said({ [`${DROP_INS}/override.conf`]: reset })).toBe('');
    },
  );

  test('is not reported if a later drop-in lists its environment files again', async () => {
    const again = `[Service]\nEnvironmentFile=\nEnvironmentFile=-${OPTIONS_FILE}\nEnvironmentFile=${PLACES.subnetFile}\n`;
    const host = hostWith(dropIn(COMMAND, PLACES), { [`${DROP_INS}/user.conf`]: again });
    expect((await host.refresh()).said).toBe('');
  });

  test("takes the command's directory from an installation, and keeps it when Docker starts", async () => {
    const places = { ...PLACES, commandDir: '/opt/bin' };
    const host = hostWith(dropIn(COMMAND, PLACES));
    await refreshDropIn(host.unit, host, { commandDir: '/opt/bin' });
    expect(await host.refresh()).toMatchObject({ text: dropIn(COMMAND, places), reloads: 1 });
    expect((await hostWith(dropIn(WITH_TCP, places)).refresh()).text).toBe(dropIn(COMMAND, places));
    await refreshDropIn(host.unit, host, { commandDir: undefined });
    expect(host.read()).toBe(dropIn(COMMAND, PLACES));
  });

  test('is described without credentials', async () => {
    const secrets =
      '--http-proxy=http://me:hunter2@proxy:3128 --https-proxy me:hunter2@proxy --log-opt splunk-token=hunter2';
    const { said } = await hostWith(dropIn(`${COMMAND} ${secrets}`, PLACES)).refresh();
    expect(said).toContain('--http-proxy=http://...@proxy:3128');
    expect(said).not.toContain('hunter2');
  });
});

describe('the drop-in of an earlier release', () => {
  const first = (command: string): string => madeDropIn(command, { ...PLACES, ipv4: true, ipv6: true });

  test('is imitated with the checksums that 0.8.0 and 0.9.0 shipped', () => {
    expect(wrappingDropIn(PORTABLE, PLACES)).toContain(
      '17a8328671736b172799d482a86d468490c780d513cdb04d856e3251c4b4ec48',
    );
    expect(oldDropIn(PORTABLE, PLACES)).toContain(
      '9ac42aa71f832bc1add36a8a52d1c9f2f65b739db244fad532cc8db7b92515ce',
    );
  });

  test.each([
    ['generated by 0.9.0', wrappingDropIn(COMMAND, OTHER_PLACES), dropIn(COMMAND, OTHER_PLACES)],
    ['shipped with 0.9.0', wrappingDropIn(PORTABLE, PLACES), dropIn(PORTABLE, PLACES)],
    ['of 0.9.0, for another command', wrappingDropIn(WITH_TCP, PLACES), dropIn(COMMAND, PLACES)],
    ['generated by 0.8.0', oldDropIn(COMMAND, OTHER_PLACES), dropIn(COMMAND, OTHER_PLACES)],
    ['shipped with 0.8.0', oldDropIn(PORTABLE, PLACES), dropIn(PORTABLE, PLACES)],
    ['generated by the first release', first(COMMAND), dropIn(COMMAND, PLACES)],
    ['shipped with the first release', SHIPPED_DROP_IN, dropIn(PORTABLE, PLACES)],
  ])('is converted: %s', async (_, old, text) => {
    expect(await hostWith(old).refresh()).toMatchObject({ text, reloads: 1 });
  });

  test.each([
    ['of 0.8.0', oldDropIn(WITH_TCP, PLACES), 'tsflannel.conf'],
    ['under another name', oldDropIn(WITH_TCP, PLACES), 'zz.conf'],
    ['of the first release', first(WITH_TCP), 'tsflannel.conf'],
  ])('waits for --apply if it hides a change: %s', async (_, text, name) => {
    const host = hostWith(text, {}, name);
    const said = expect.stringMatching(/Removed from the unit: -H tcp:.*\n.*--format dropin --apply/);
    expect(await host.refresh()).toEqual({ text, reloads: 0, said });
    await applyDropIn(PLACES, host.unit, { DOCKER_HOST: 'unix:///nonexistent/docker.sock' }, IPV4_OPTIONS);
    expect(host.read()).toBe(dropIn(COMMAND, PLACES));
  });

  test("is converted although it lacks the unit's IPv6 options, if those of the lease replace them", async () => {
    const files = { [`${DROP_INS}/override.conf`]: override(`${COMMAND} --ipv6 --fixed-cidr-v6=fd00::/64`) };
    const lease = { [PLACES.subnetFile]: 'FLANNEL_IPV6_SUBNET=fd05::1/64\n' };
    expect((await hostWith(oldDropIn(COMMAND, PLACES), files).refresh()).reloads).toBe(0);
    expect((await hostWith(oldDropIn(COMMAND, PLACES), { ...files, ...lease }).refresh()).reloads).toBe(1);
  });

  test('keeps the refreshing step of 0.9.0, by which systemd continues a start that converts it', async () => {
    const stepIn = (text: string): string | undefined => /^ExecStartPre=.*--refresh.*$/m.exec(text)?.[0];
    expect(stepIn((await hostWith(wrappingDropIn(COMMAND, PLACES)).refresh()).text)).toBe(
      `ExecStartPre=-+/bin/sh -c 'PATH=$$PATH:/usr/local/bin:/usr/bin; exec timeout -k 5 20 tsflannel docker-opts --refresh'`,
    );
  });

  test.each(['ExecStartPre', 'EnvironmentFile'])('stays if a later drop-in empties %s', async (setting) => {
    const text = wrappingDropIn(COMMAND, PLACES);
    const reset = `[Service]\n${setting}=\nEnvironmentFile=${PLACES.subnetFile}\n`;
    const host = hostWith(text, { [`${DROP_INS}/user.conf`]: reset });
    expect(await host.refresh()).toEqual({ text, reloads: 0, said: '' });
    expect((await hostWith(text, { [`${DROP_INS}/override.conf`]: reset }).refresh()).reloads).toBe(1);
  });

  test('is reported if it was edited and renamed', async () => {
    const { said } = await hostWith(`${oldDropIn(WITH_TCP, PLACES)}Nice=1\n`, {}, 'zz.conf').refresh();
    expect(said).toMatch(/zz\.conf hides .* -H tcp:/);
  });

  test('is not converted if that would turn IPv6 on', async () => {
    const host = hostWith(SHIPPED_DROP_IN, { [PLACES.subnetFile]: 'FLANNEL_IPV6_SUBNET=fd05::1/64\n' });
    expect((await host.refresh()).text).toBe(SHIPPED_DROP_IN);
  });
});

test.each([
  ['a further setting', `${dropIn(COMMAND, PLACES)}Nice=1\n`],
  ['a further option, from 0.9.0', wrappingDropIn(COMMAND, PLACES).replace('fd://', 'fd:// --debug')],
  ['a further option', dropIn(COMMAND, PLACES).replace('fd://', 'fd:// --debug')],
])("a drop-in with %s stays, and is reported once Docker's command changes", async (_, text) => {
  expect(await hostWith(text).refresh()).toEqual({ text, reloads: 0, said: '' });
  const changed = hostWith(text, { [`${DROP_INS}/override.conf`]: override(WITH_TCP) });
  expect(await changed.refresh()).toEqual({ text, reloads: 0, said: expect.stringContaining('was edited') });
});
