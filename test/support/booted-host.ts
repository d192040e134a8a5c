/** A host behind the gateway 10.99.1.1 that runs systemd and Docker, and has the program installed. */
import { join } from 'node:path';
import { run } from '../lab/command.ts';
import type { L2, Lab } from '../lab/lab.ts';
import { DebianRoot } from './debian-root.ts';

/** Its image `tools` is empty: containers mount the host's programs. */
export async function bootDockerHost(lab: Lab, l2: L2, name: string, address: string): Promise<DebianRoot> {
  const host = await lab.host(name, { l2, address: `${address}/24`, gateway: '10.99.1.1' });
  // Docker's overlays cannot be on the root, which is one itself.
  const docker = join(host.directory, 'docker');
  await run(['mount', '--mkdir', '--types', 'tmpfs', 'none', docker]);
  const root = await DebianRoot.on(host, { '/var/lib/docker': docker });
  await root.installProgram();
  await root.shell(`
    echo ${name} >/etc/hostname
    hostname ${name}
    echo 'nameserver 10.99.1.1' | install -m 644 /dev/stdin /etc/resolv.conf
    systemctl --quiet enable --now docker
    ln -s usr/bin /tmp/bin
    tar -c -C /tmp bin | docker import - tools`);
  return root;
}
