/** A host that runs systemd and Docker, and has the program installed. */
import { join } from 'node:path';
import { run } from '../command.ts';
import type { Host, L2, Lab } from '../lab/lab.ts';
import { DebianRoot } from './debian-root.ts';

/** Creates the host behind the gateway 10.99.1.1. */
export async function bootDockerHost(lab: Lab, l2: L2, name: string, address: string): Promise<DebianRoot> {
  const host = await lab.host(name, { l2, address: `${address}/24`, gateway: '10.99.1.1' });
  return await bootWithDocker(host, '10.99.1.1');
}

/** The host's image `tools` is empty: containers mount the host's programs. */
export async function bootWithDocker(host: Host, resolver: string): Promise<DebianRoot> {
  // Docker's overlays cannot be on the root, which is one itself.
  const docker = join(host.directory, 'docker');
  await run(['mount', '--mkdir', '--types', 'tmpfs', 'none', docker]);
  const root = await DebianRoot.on(host, { '/var/lib/docker': docker });
  await root.installProgram();
  await root.shell(`
    echo ${host.name} >/etc/hostname
    hostname ${host.name}
    echo 'nameserver ${resolver}' | install -m 644 /dev/stdin /etc/resolv.conf
    systemctl --quiet enable --now docker
    ln -s usr/bin /tmp/bin
    tar -c -C /tmp bin | docker import - tools`);
  return root;
}
