/**
 * The README's three hosts, as they were before tsflannel. Each has NetworkManager with profiles for eth0 and
 * docker0, rules that it loads at boot, and two containers. host-a is also a NAT gateway, host-b has
 * Debian 12, and host-c is behind a router.
 */

import { DebianRoot } from '../../support/docker/debian-root.ts';
import { NEWEST_ROOT } from '../../support/docker/firewalld.ts';
import {
  ACTIVATE_DOCKER0,
  DEBIAN_12_ROOT,
  startNetworkManager,
} from '../../support/docker/network-manager.ts';
import { eventually } from '../../support/eventually.ts';
import type { L2, Lab } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { listen } from '../../support/lab/sockets.ts';
import { ACCEPT_VPN, attachVpnClient, VPN_RANGE } from '../../support/lab/vpn-client.ts';
import { PROGRAM_PORT } from '../plain-host/site.ts';

/** How an administrator keeps the firewall's rules across boots. */
interface SavedRules {
  readonly file: string;
  /** Creates the first rules, and the unit that loads the file. */
  readonly setUp: string;
  readonly save: string;
}

export interface Server {
  readonly name: 'web' | 'db';
  readonly network: string;
  /** The port is the same on the host and in the container. */
  readonly published: number;
  readonly unpublished: number;
}

export interface ExistingHost {
  readonly root: DebianRoot;
  readonly rules: SavedRules;
  /** On docker0. */
  readonly web: Server;
  /** On a private bridge. */
  readonly db: Server;
}

export interface Site {
  readonly hosts: readonly [ExistingHost, ExistingHost, ExistingHost];
  readonly router: Namespace;
  /** The client of host-a's NAT. */
  readonly vpnClient: Namespace;
}

/** Each host has a program on this port, and a rule of its own that closes it. */
export const CLOSED_PORT = 7_001;

/** The lab's VPN is a veth, which NetworkManager would take for a network card. */
const UNMANAGE_VPN = `
  printf '[device-vpn]\\nmatch-device=interface-name:vpn0\\nmanaged=0\\n' >/etc/NetworkManager/conf.d/vpn.conf
  nmcli general reload conf`;

const SAVE_IPTABLES = 'iptables-save >/etc/iptables/rules.v4';
const GATEWAY_RULES: SavedRules = {
  file: '/etc/iptables/rules.v4',
  save: SAVE_IPTABLES,
  setUp: `
    ${ACCEPT_VPN}
    iptables -t nat -A POSTROUTING -s ${VPN_RANGE} -j MASQUERADE
    iptables -A INPUT -p tcp --dport ${CLOSED_PORT} -j DROP
    mkdir -p /etc/iptables
    ${SAVE_IPTABLES}
    cat >/etc/systemd/system/gateway.service <<END
[Unit]
DefaultDependencies=no
Wants=network-pre.target
Before=network-pre.target
[Service]
Type=oneshot
ExecStart=iptables-restore /etc/iptables/rules.v4
ExecStart=sysctl net.ipv4.ip_forward=1
[Install]
WantedBy=multi-user.target
END
    systemctl --quiet enable gateway`,
};

const NFTABLES_RULES: SavedRules = {
  file: '/etc/nftables.conf',
  save: 'nft list ruleset >/etc/nftables.conf',
  setUp: `
    cat >/etc/nftables.conf <<END
table inet own {
  chain input { type filter hook input priority 0; tcp dport ${CLOSED_PORT} drop; }
}
END
    systemctl --quiet enable nftables`,
};

interface Plan {
  readonly name: string;
  /** Makes the host's ports and private range unique, so that no client takes one container for another. */
  readonly number: number;
  readonly l2: L2;
  readonly address: string;
  readonly base: string;
  readonly rules: SavedRules;
}

export async function buildSite(lab: Lab): Promise<Site> {
  const [near, far] = [await lab.l2('near'), await lab.l2('far')];
  const router = await lab.router('router', [
    { l2: near, address: '10.0.0.1/24' },
    { l2: far, address: '10.0.1.1/24' },
  ]);
  await listen(router, [PROGRAM_PORT]);

  const start = (plan: Plan): Promise<ExistingHost> => startHost(lab, plan);
  const hosts = await Promise.all([
    start({
      name: 'host-a',
      number: 1,
      l2: near,
      address: '10.0.0.11/24',
      base: NEWEST_ROOT,
      rules: GATEWAY_RULES,
    }),
    start({
      name: 'host-b',
      number: 2,
      l2: near,
      address: '10.0.0.12/24',
      base: DEBIAN_12_ROOT,
      rules: NFTABLES_RULES,
    }),
    start({
      name: 'host-c',
      number: 3,
      l2: far,
      address: '10.0.1.13/24',
      base: NEWEST_ROOT,
      rules: NFTABLES_RULES,
    }),
  ]);

  const [{ root: gateway }] = hosts;
  await gateway.shell(UNMANAGE_VPN);
  return { hosts, router, vpnClient: await attachVpnClient(lab, gateway.host) };
}

async function startHost(lab: Lab, { name, number, l2, address, base, rules }: Plan): Promise<ExistingHost> {
  const gateway = address.replace(/\d+\/24$/, '1');
  const root = await DebianRoot.on(await lab.host(name, { l2, address, gateway }), {}, base);
  await listen(root.host, [PROGRAM_PORT, CLOSED_PORT]);
  await startNetworkManager(root, address, gateway);
  await root.shell(`
    echo ${name} >/etc/hostname
    echo nameserver ${gateway} | install -m 644 /dev/stdin /etc/resolv.conf
    systemctl --quiet enable --now docker
    tar -c -C /bin busybox | docker import - tools
    docker network create --subnet 172.2${number}.0.0/24 private`);

  const port = 8_000 + 10 * number;
  const web: Server = { name: 'web', network: 'bridge', published: port, unpublished: port + 1 };
  const db: Server = { name: 'db', network: 'private', published: port + 2, unpublished: port + 3 };
  for (const server of [web, db]) await runServer(root, server);

  await eventually('the profile for docker0', () =>
    root.shell('nmcli connection modify docker0 connection.zone trusted connection.autoconnect yes'),
  );
  await root.shell(ACTIVATE_DOCKER0);
  await root.shell(rules.setUp);
  return { root, rules, web, db };
}

export async function runServer(
  root: DebianRoot,
  { name, network, published, unpublished }: Server,
): Promise<void> {
  const serve = (port: number): string => `/busybox nc -ll -p ${port} -e /busybox echo hello`;
  await root.shell(`
    docker run --detach --name ${name} --network ${network} --publish ${published}:${published} \\
      --restart always --stop-signal KILL \\
      tools /busybox sh -c '${serve(unpublished)} & ${serve(published)}'`);
}
