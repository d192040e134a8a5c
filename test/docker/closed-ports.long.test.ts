/**
 * The advice for closed ports, on a host with a private and a public interface, a read-only /usr and none of
 * tsflannel's files for other programs. Only in the long run.
 */
import { describe, expect, test } from 'vitest';
import type { Problem } from '../../src/api/status.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { NEWEST_ROOT, startFirewalld, startNewestFirewalld } from '../support/docker/firewalld.ts';
import { followAdvice, statusProblems } from '../support/docker/printed-advice.ts';
import { startUfw } from '../support/docker/ufw.ts';
import { becomes, passes } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import type { Host } from '../support/lab/lab.ts';
import { ping } from '../support/lab/probes.ts';
import { isBlocked } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

const PRIVATE = '10.99.1.11';
const PUBLIC = '10.99.2.11';
const AGENT_PORT = 6473;

interface Firewall {
  readonly name: string;
  readonly base?: string;
  readonly start: (root: DebianRoot) => Promise<unknown>;
  /** Opens the ports where the other hosts do not arrive. */
  readonly misplaced: string;
  /** Undoes that, and loads the permanent configuration if the advice changes it. */
  readonly undo: string;
  readonly reload?: string;
}

const PORTS = '--add-port=6473/tcp --add-port=6473/udp --add-port=8472/udp';
const FIREWALLD = {
  misplaced: `firewall-cmd --zone=public ${PORTS}`,
  undo: 'firewall-cmd --reload',
  reload: 'firewall-cmd --reload',
};
const VERSIONS = [
  {
    name: 'firewalld 1.3',
    start: async (root: DebianRoot) => {
      await startFirewalld(root);
      await root.shell('rm /usr/lib/firewalld/services/tsflannel.xml');
    },
  },
  {
    name: 'the newest firewalld',
    base: NEWEST_ROOT,
    start: startNewestFirewalld,
  },
];
const BY_INTERFACE = 'firewall-cmd --permanent --zone=internal --add-interface=eth0';
const ZONES = {
  'an interface': BY_INTERFACE,
  'a source': 'firewall-cmd --permanent --zone=internal --add-source=10.99.1.0/24',
  'an ipset': `
    firewall-cmd --permanent --new-ipset=hosts --type=hash:ip
    firewall-cmd --permanent --ipset=hosts --add-entry=10.99.1.12
    firewall-cmd --permanent --zone=internal --add-source=ipset:hosts`,
  'an interface, with the iptables backend': `${BY_INTERFACE}
    sed -i 's/^FirewallBackend=.*/FirewallBackend=iptables/' /etc/firewalld/firewalld.conf
    systemctl restart firewalld`,
};

const FIREWALLS: readonly Firewall[] = [
  ...VERSIONS.flatMap((version) =>
    Object.entries(ZONES).map(([binding, script]) => ({
      ...version,
      ...FIREWALLD,
      name: `${version.name} and a zone for ${binding}`,
      start: async (root: DebianRoot) => {
        await version.start(root);
        await root.shell(`${script}\nfirewall-cmd --reload`);
      },
    })),
  ),
  ...['true', 'ufw deny in on eth0'].map((rule) => ({
    name: `ufw after "${rule}"`,
    start: async (root: DebianRoot) => {
      await startUfw(root, rule);
      await root.shell('rm /etc/ufw/applications.d/tsflannel');
    },
    misplaced: 'ufw allow in on eth1',
    undo: 'ufw delete allow in on eth1',
    reload: 'ufw reload',
  })),
  {
    name: 'plain nftables',
    start: (root) =>
      root.shell(`nft 'table inet filter { chain input { type filter hook input priority 0; policy drop;
        ct state established,related accept; iif lo accept; ip protocol icmp accept; counter reject; }; chain public {}; }'
        nft insert rule inet filter input iifname eth1 jump public`),
    misplaced: 'nft add rule inet filter public accept',
    undo: 'nft flush chain inet filter public',
  },
  {
    name: 'plain iptables',
    start: (root) =>
      root.shell(`
        iptables -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
        iptables -A INPUT -i lo -j ACCEPT
        iptables -A INPUT -p icmp -j ACCEPT
        iptables -P INPUT DROP`),
    misplaced: 'iptables -A INPUT -i eth1 -j ACCEPT',
    undo: 'iptables -D INPUT -i eth1 -j ACCEPT',
  },
];

async function doctorFindings(root: DebianRoot): Promise<readonly Problem[]> {
  const { stdout } = await root.tryRun(['tsflannel', 'doctor', '--json']);
  const checks: readonly { findings: readonly Problem[] }[] = JSON.parse(stdout);
  return checks.flatMap(({ findings }) => findings).filter(({ code }) => code.startsWith('host-firewall'));
}

describe.each(FIREWALLS)('$name', { timeout: 300_000 }, ({ base, start, misplaced, undo, reload }) => {
  let root: DebianRoot;
  let peer: Agent;
  let external: Host;

  useLab(async (lab) => {
    const [inside, outside] = [await lab.l2('private'), await lab.l2('public')];
    const second = { l2: outside, address: `${PUBLIC}/24` };
    const options = { l2: inside, address: `${PRIVATE}/24`, second, gateway: '10.99.2.1' };
    root = await DebianRoot.on(await lab.host('a', { ...options, tools: 'bookworm' }), {}, base);
    peer = new Agent(await lab.host('b', { l2: inside, address: '10.99.1.12/24' }));
    external = await lab.host('external', { l2: outside, address: '10.99.2.20/24', gateway: PUBLIC });
  });

  test('the printed commands admit the other host and nobody on the public side', async () => {
    await root.installProgram();
    await start(root);
    await root.shell(`hostname a; mount --rbind /usr /usr; mount -o remount,bind,ro /usr`);
    const output = await root.shell(
      `tsflannel init --peers ${PRIVATE},10.99.1.12 --detach --timeout 90s 2>&1`,
    );
    expect(await isBlocked(peer.host, PRIVATE, AGENT_PORT)).toBe(true);

    await root.shell(misplaced);
    expect(await doctorFindings(root)).toMatchObject([{ text: expect.stringContaining('on eth0') }]);
    await root.shell(undo);

    await followAdvice(root, output);
    expect(await doctorFindings(root)).toEqual([]);
    if (reload !== undefined) await root.shell(reload);
    await peer.join(/tsf1\.\S+/.exec(output)?.[0] ?? '', [PRIVATE]);
    await becomes('the problems', () => statusProblems(root), []);
    expect(await doctorFindings(root)).toEqual([]);
    for (const address of [PRIVATE, PUBLIC])
      expect(await isBlocked(external, address, AGENT_PORT)).toBe(true);
  });
});

describe('an INPUT policy that closes only the tunnel of a running cluster', { timeout: 300_000 }, () => {
  let root: DebianRoot;
  let peer: Agent;

  useLab(async (lab) => {
    const [here, there] = [await lab.l2('here'), await lab.l2('there')];
    await lab.router('router', [
      { l2: here, address: '10.99.1.1/24' },
      { l2: there, address: '10.99.2.1/24' },
    ]);
    root = await DebianRoot.on(
      await lab.host('a', { l2: here, address: `${PRIVATE}/24`, gateway: '10.99.1.1', tools: 'bookworm' }),
    );
    peer = new Agent(await lab.host('b', { l2: there, address: '10.99.2.12/24', gateway: '10.99.2.1' }));
  });

  test('the problem about the other host has the commands that bring its path back', async () => {
    await root.installProgram();
    const output = await root.shell('hostname a; tsflannel init --detach --timeout 90s 2>&1');
    await peer.join(/tsf1\.\S+/.exec(output)?.[0] ?? '', [PRIVATE]);
    await peer.showsPeer('a', { path: 'vxlan' });
    await root.shell(`
      iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT
      iptables -A INPUT -i lo -j ACCEPT
      iptables -A INPUT -p icmp -j ACCEPT
      iptables -A INPUT -p tcp --dport ${AGENT_PORT} -j ACCEPT
      iptables -A INPUT -p udp --dport ${AGENT_PORT} -j ACCEPT
      iptables -P INPUT DROP`);

    const [problem] = await becomes('the problems', () => statusProblems(root), [
      { code: 'peer-down', fix: /-i eth0 -s 10\.99\.2\.12\/32 -p udp --dport 8472 / },
      { code: 'host-firewall-limits-peers' },
    ]);
    await followAdvice(root, problem?.fix ?? '');
    await becomes('the problems', () => statusProblems(root), []);
    await peer.showsPeer('a', { path: 'vxlan' });
  });
});

describe('firewalld 1.3 with a Docker that has no policy of its own', { timeout: 300_000 }, () => {
  let root: DebianRoot;
  let peer: Agent;

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    root = await DebianRoot.on(
      await lab.host('a', { l2, address: `${PRIVATE}/24`, gateway: '10.99.1.1', tools: 'bookworm' }),
    );
    peer = new Agent(await lab.host('b', { l2, address: '10.99.1.12/24' }));
  });

  test('the printed commands let the other host reach a container, without a file in /usr', async () => {
    await root.installProgram();
    await startFirewalld(root);
    await root.shell(`
      hostname a
      rm -rf /var/lib/docker /var/lib/containerd /usr/lib/firewalld/services/tsflannel.xml
      systemctl start docker
      tar -c -C /bin busybox | docker import - tools`);
    const output = await root.shell('tsflannel init --docker --timeout 90s 2>&1');
    expect(await followAdvice(root, output)).toContain('firewall-cmd --permanent --new-policy=tsflannel');
    await peer.join(/tsf1\.\S+/.exec(output)?.[0] ?? '', [PRIVATE]);
    await root.shell('docker run -d --network tsflannel tools /busybox sleep 1d');
    await passes('the container replies', async () =>
      expect(await ping(peer.host, '10.5.1.2')).toMatchObject({ received: 1 }),
    );
    await becomes('the problems', () => statusProblems(root), []);
  });
});
