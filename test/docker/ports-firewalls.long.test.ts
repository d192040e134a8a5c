/** Forwarded ports with ufw or firewalld on the entry and the target, set up as docs/reference/host.md says. Only in the long run. */
import { join } from 'node:path';
import { describe, test } from 'vitest';
import { run } from '../support/command.ts';
import { installDocker, installFirewalld } from '../support/docker/confined-stacks.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { installUfw } from '../support/docker/ufw.ts';
import { passes } from '../support/eventually.ts';
import { RealServers, siteWithClient } from '../support/lab/forwarded-ports.ts';
import type { Host, Lab } from '../support/lab/lab.ts';
import { checkRealServers } from '../support/lab/port-checks.ts';
import { useLab } from '../support/lab/use-lab.ts';

const UDP_SERVER = `import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 7000))
while True:
  data, sender = server.recvfrom(9000)
  server.sendto(sender[0].encode().ljust(len(data)), sender)`;

const FIREWALLS = [
  { name: 'ufw', install: installUfw, reload: 'ufw reload' },
  { name: 'firewalld', install: installFirewalld, reload: 'firewall-cmd --reload' },
];
const VARIANTS = ENGINES.filter(({ release }) => release !== 'trixie').flatMap((engine) =>
  FIREWALLS.map((firewall) => ({ ...firewall, engine })),
);

describe.each(VARIANTS)(
  'Docker $engine.version with $name',
  { timeout: 400_000 },
  ({ engine, install, reload }) => {
    let lab: Lab;

    useLab(async (created) => {
      lab = created;
    });

    async function boot(host: Host, { directory }: RealServers): Promise<DebianRoot> {
      const docker = join(host.directory, 'docker');
      await run(['mount', '--mkdir', '--types', 'tmpfs', 'none', docker]);
      const root = await DebianRoot.on(host, { '/var/lib/docker': docker, '/srv': directory });
      await root.installProgram();
      await root.shell(
        `hostname ${host.name}; echo 'nameserver 10.99.1.1' | install -m 644 /dev/stdin /etc/resolv.conf`,
      );
      await install(root);
      await installDocker(root, engine);
      return root;
    }

    test('the servers log the client and bans work, also after a reload of the firewall', async () => {
      const site = await siteWithClient(lab);
      // firewalld has the libnftables of Debian 12, and must survive the sets that the agents write with a newer nft.
      const a = await site.host('a', 11, 'trixie');
      const b = await site.host('b', 12, 'sid');
      const servers = await RealServers.create(b);
      const [entry, target] = await Promise.all([boot(a, servers), boot(b, servers)]);
      const token = /tsf1\.\S+/.exec(await entry.shell('tsflannel init --detach --timeout 90s'))?.[0];
      await target.shell(`tsflannel join ${token} ${a.address} --detach --timeout 90s`);
      const script = `python3 -c '${UDP_SERVER}' & ${servers.script}`;
      await target.run([
        'docker',
        'run',
        '--detach',
        ...servers.dockerOptions('/srv'),
        'tools',
        'sh',
        '-c',
        script,
      ]);
      await entry.shell('tsflannel port add 80 2222:22 7000/udp --on a --to b');
      await checkRealServers(site.client, a, b, servers);

      await Promise.all([entry.shell(reload), target.shell(reload)]);
      await passes('the rules are back', () => entry.shell('tsflannel why a:80'));
      await checkRealServers(site.client, a, b, servers);
    });
  },
);
