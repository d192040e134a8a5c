/**
 * Docker and the agent as services of a real systemd: each starts, stops and stays stopped as its administrator says,
 * and Docker has the lease for as long as the host does.
 */
import { expect, test } from 'vitest';
import { eventually } from '../lab/eventually.ts';
import { useLab } from '../lab/use-lab.ts';
import { DebianRoot } from '../support/debian-root.ts';
import { SHIPPED_DROP_IN } from '../support/first-release.ts';

const DROP_IN = '/etc/systemd/system/docker.service.d/tsflannel.conf';
const ON_LEASE = '--bip=10.5.1.1/24 --mtu=1500';

let root: DebianRoot;

useLab(async (lab) => {
  root = await DebianRoot.start(lab, await lab.l2('x'));
  await root.installProgram();
  await root.shell(`
    systemctl --quiet enable docker
    tsflannel init --iface eth0 --detach
    tsflannel docker-opts --format dropin --apply
    systemctl daemon-reload`);
});

const isActive = async (unit: string): Promise<boolean> =>
  (await root.tryRun(['systemctl', 'is-active', unit])).stdout === 'active\n';

/** The options that dockerd has beyond those of the distribution's unit; null if it does not run. */
async function docker(): Promise<string | null> {
  return (await isActive('docker'))
    ? (await root.dockerCommand()).replace(/.*containerd\.sock/, '').trim()
    : null;
}

test("Docker starts on the host's subnet, and does not start a stopped agent", async () => {
  await root.shell('systemctl stop tsflannel; systemctl restart docker');
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, false]);
  // Docker logs as dockerd, although a shell starts it.
  expect(await root.shell('journalctl --quiet --identifier=dockerd')).toContain('API listen on ');
});

test('the service has enough privileges to detect a running flanneld', async () => {
  await root.shell(`
    cp /bin/sleep /usr/local/bin/flanneld
    systemd-run --quiet --unit=flanneld flanneld infinity`);
  const { code, stdout } = await root.tryRun([
    ...['setpriv', '--bounding-set=-all,+net_admin,+net_raw', '--inh-caps=-all'],
    ...['tsflannel', 'init', '--adopt-flannel', '--json', '--iface', 'eth0', '--port', '7000'],
    ...['--data-dir', '/root/data', '--run-dir', '/root/run', '--subnet-file', '/root/subnet.env'],
  ]);
  await root.shell('systemctl stop flanneld');
  expect([code, JSON.parse(stdout)]).toMatchObject([7, { error: { code: 'flanneld-runs' } }]);
});

test('after a boot Docker waits for the agent, but can also start without it', async () => {
  await root.shell('rm /var/lib/tsflannel/subnet.env');
  await root.boot();
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, true]);
  await root.shell('systemctl --quiet disable tsflannel');
  const { stderr } = await root.tryRun(['tsflannel', 'docker-opts', '--format', 'dropin', '--apply']);
  expect(stderr).toContain('run "systemctl enable tsflannel"');
  await root.boot();
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, false]);
});

test("Docker waits for the agent if the host's subnet is not yet in Docker's options file", async () => {
  await root.shell('systemctl stop docker docker.socket; rm /var/lib/tsflannel/subnet.env');
  await root.shell('systemctl start --no-block docker');
  await eventually('Docker waits', () => root.run(['pgrep', '--full', 'status --wait lease']));
  // The second command waits for the start that is under way.
  await root.shell('systemctl start tsflannel; systemctl start docker');
  expect(await docker()).toBe(ON_LEASE);
});

test("Docker keeps using the host's subnet after down, and after tsflannel is uninstalled", async () => {
  expect(await root.run(['tsflannel', 'down'])).not.toContain(DROP_IN);
  await root.shell('mv /usr/local/bin/tsflannel /root/; systemctl --quiet enable tsflannel');
  await root.boot();
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, false]);
  // systemd does not try to start the missing program every second.
  expect(await root.shell('systemctl show --property=ActiveState --value tsflannel')).toBe('failed\n');
  await root.shell('mv /root/tsflannel /usr/local/bin/');
});

test('the drop-in of the first release still works, and is removed when the lease is released', async () => {
  await root.shell(`cat >${DROP_IN} <<'END'\n${SHIPPED_DROP_IN}END`);
  await root.shell('systemctl daemon-reload; systemctl restart docker');
  expect([await docker(), await isActive('tsflannel')]).toEqual([ON_LEASE, true]);
  expect(await root.run(['tsflannel', 'down', '--purge', '--yes'])).toMatch(
    /docker\.service\.d\/tsflannel\.conf.*\nDocker no longer starts with /,
  );
  await root.shell('systemctl restart docker');
  expect([await docker(), await isActive('tsflannel')]).toEqual(['', false]);
  await root.boot();
  expect([await docker(), await isActive('tsflannel')]).toEqual(['', false]);
});
