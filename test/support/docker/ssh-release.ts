/** A release of this tree on a laptop, and hosts with a real sshd, sudo and systemd to install it on. */
import { cpSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll } from 'vitest';
import { type RunOptions, run } from '../command.ts';
import type { Host } from '../lab/lab.ts';
import { repository } from '../repository.ts';
import { DebianRoot } from './debian-root.ts';
import { buildArchive, packBuilt } from './packages.ts';

/** Unpacked by `need_debian_ssh` of deploy/prepare/prepare.sh. */
export const SSH = '/var/cache/tsflannel-ssh/bookworm';

export interface SshLogin {
  /** A temporary directory. Programs in its folder `bin` come first on the PATH of `options`. */
  readonly directory: string;
  readonly key: string;
  readonly sshOptions: readonly string[];
  /** Boots a host where root and alice log in with the key. Alice may use sudo, and her shell is a fish that prints. */
  readonly startServer: (host: Host) => Promise<DebianRoot>;
}

export interface SshRelease extends SshLogin {
  /** install-over-ssh.sh with the options for ssh. */
  readonly command: readonly string[];
  readonly options: RunOptions;
  /** Gives the archive another checksum, which makes it another release to install.sh. */
  readonly nextRelease: () => Promise<void>;
}

/** Creates a key and an SSH configuration before the file's tests. `hosts` is the end of that configuration. */
export function useSshLogin(hosts: string): SshLogin {
  const directory = mkdtempSync(join(tmpdir(), 'tsflannel-ssh-'));
  const key = join(directory, 'key');
  const config = join(directory, 'config');

  beforeAll(async () => {
    await run([`${SSH}/usr/bin/ssh-keygen`, '-t', 'ed25519', '-N', '', '-f', key]);
    writeFileSync(
      config,
      `StrictHostKeyChecking accept-new\nUserKnownHostsFile ${directory}/known\n${hosts}`,
    );
  });
  afterAll(() => rmSync(directory, { recursive: true }));

  return {
    directory,
    key,
    sshOptions: ['-F', config, '-i', key],
    startServer: (host) => startServer(host, key),
  };
}

/** Like `useSshLogin`, and also builds the release. */
export function useSshRelease(hosts: string): SshRelease {
  const login = useSshLogin(hosts);
  const { directory } = login;
  const release = join(directory, 'my release');

  const nextRelease = async (): Promise<void> => {
    const script = 'gzip </dev/null >>"$(ls *.tar.gz)"; sha256sum *.tar.gz >SHA256SUMS';
    await run(['sh', '-ec', script], { cwd: release });
  };

  beforeAll(async () => {
    await buildArchive(await packBuilt(join(directory, 'tree')), release, process.arch);
    for (const script of ['install.sh', 'install-over-ssh.sh'])
      cpSync(join(repository, 'deploy', script), join(release, script));
    await nextRelease();
  });

  return {
    ...login,
    command: [join(release, 'install-over-ssh.sh'), ...login.sshOptions],
    options: { env: { PATH: `${directory}/bin:${SSH}/usr/bin:${process.env['PATH']}` }, timeoutMs: 300_000 },
    nextRelease,
  };
}

/** Starts Docker on a server, with the image busybox. Returns that server. */
export async function startDocker(root: DebianRoot): Promise<DebianRoot> {
  await root.shell(`
    rm -rf /etc/docker /var/lib/docker /var/lib/containerd
    systemctl --quiet enable --now docker
    mkdir -p /srv/image/bin
    cp /bin/busybox /srv/image/bin
    for applet in sh ping; do ln -s busybox /srv/image/bin/$applet; done
    tar -cC /srv/image bin | docker import --change 'CMD ["sh"]' - busybox`);
  return root;
}

async function startServer(host: Host, key: string): Promise<DebianRoot> {
  const root = await DebianRoot.on(host);
  await root.put(`${key}.pub`, '/etc');
  await root.shell(`
    cp -a ${SSH}/usr ${SSH}/etc /
    hostname ${host.name}
    echo 127.0.0.1 localhost ${host.name} >/etc/hosts
    id sshd || useradd --system sshd
    useradd --create-home --shell /usr/bin/fish alice
    printf 'alice:secret\\nroot:secret\\n' | chpasswd
    echo 'printf welcome' >>/etc/fish/config.fish
    echo 'alice ALL=NOPASSWD: ALL' >/etc/sudoers.d/alice
    mkdir /run/sshd
    ssh-keygen -t ed25519 -N '' -f /run/host-key
    systemd-run --service-type=notify /usr/sbin/sshd -D -f /dev/null -h /run/host-key -o AuthorizedKeysFile=/etc/key.pub \\
      -o "Subsystem sftp internal-sftp"`);
  return root;
}
