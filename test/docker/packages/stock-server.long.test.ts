/** The README's installer on hosts that have only Debian's base system and Docker, and so no libatomic. */
import { expect, test } from 'vitest';
import type { RunResult } from '../../support/command.ts';
import { DebianRoot } from '../../support/docker/debian-root.ts';
import { useSshRelease } from '../../support/docker/ssh-release.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** Built by `need_stock_root` of deploy/prepare/prepare.sh. Its apt has no package lists, and the source /var/mirror. */
const STOCK_ROOT = '/var/cache/tsflannel-stock-root';
/** Root logs in to the first host, and a user with sudo to the second. */
const HOSTS = ['root@10.0.0.11', 'you@10.0.0.12'];

const { key, command, options } = useSshRelease('');

let laptop: Host;
let a: DebianRoot;
let b: DebianRoot;

useLab(async (lab) => {
  const l2 = await lab.l2('lan');
  const start = async (name: string, address: string): Promise<DebianRoot> =>
    startServer(await lab.host(name, { l2, address, gateway: '10.0.0.1' }));
  laptop = await lab.host('laptop', { l2, address: '10.0.0.10/24' });
  [a, b] = await Promise.all([start('host-a', '10.0.0.11/24'), start('host-b', '10.0.0.12/24')]);
});

async function startServer(host: Host): Promise<DebianRoot> {
  const root = await DebianRoot.on(host, {}, STOCK_ROOT);
  await root.put(`${key}.pub`, '/etc');
  await root.shell(`
    hostname ${host.name}
    echo 127.0.0.1 localhost ${host.name} >/etc/hosts
    useradd --create-home --password '*' you
    echo 'you ALL=NOPASSWD: ALL' >/etc/sudoers.d/you
    echo 'AuthorizedKeysFile /etc/key.pub' >/etc/ssh/sshd_config.d/lab.conf
    systemctl start ssh docker`);
  return root;
}

const install = (...words: readonly string[]): Promise<RunResult> =>
  laptop.tryRun([...command, ...words, ...HOSTS], options);
const onBoth = (line: string): Promise<readonly string[]> => Promise.all([a.shell(line), b.shell(line)]);
const changes = (): Promise<readonly string[]> =>
  onBoth('find /usr/local /var/lib/apt /var/tmp /usr/lib/*-linux-gnu/libatomic* -type f 2>/dev/null || true');

test('names a host whose apt cannot get libatomic, and changes no host', async () => {
  const before = await changes();
  expect(before.join()).not.toContain('libatomic');
  await b.shell('mv /var/mirror /var/away');
  for (const words of [[], ['--init']])
    expect(await install(...words)).toMatchObject({
      code: 1,
      stderr: expect.stringMatching(
        /libatomic1, which apt cannot get.*Nothing was changed.*: you@10.0.0.12\n$/s,
      ),
    });
  await b.shell('mv /var/away /var/mirror');
  expect(await changes()).toEqual(before);
});

test("names every host that the installer would refuse, also by a user's check", async () => {
  await a.shell('mount -t tmpfs -o size=50m none /usr/local');
  await b.shell('mount -t tmpfs -o ro none /usr/local');
  const result = await install();
  await onBoth('umount /usr/local');
  expect(result).toMatchObject({
    code: 1,
    stderr: expect.stringMatching(/only 50 MB free.*read-only.*: root@10.0.0.11 you@10.0.0.12\n$/s),
  });
});

test('adds libatomic and says so, creates the cluster, and leaves Docker running', async () => {
  const dockerPids = (): Promise<readonly string[]> => onBoth('systemctl show --property MainPID docker');
  const before = await dockerPids();
  const result = await install('--init');
  expect(result).toMatchObject({ code: 0, stdout: expect.stringContaining('healthy: 2 hosts') });
  expect(result.stdout.match(/Installed the package libatomic1/g)).toHaveLength(2);
  expect(await dockerPids()).toEqual(before);
});
