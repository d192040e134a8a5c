/**
 * Joins a machine at home as in docs/guides/nat.md, and sets up Traefik as in proxies.md. Both machines have their own kernel,
 * systemd and Docker. The home router is a network namespace of the machine at home, and forwards no port.
 *
 *     server 203.0.113.10 ── 203.0.113.1 router 192.168.1.1 ── 192.168.1.50 home
 */
import { afterAll, beforeAll, beforeEach, expect, onTestFailed, test } from 'vitest';
import { COMPOSE } from '../../support/docker/compose.ts';
import { TRAEFIK } from '../../support/docker/discovery.ts';
import { eventually } from '../../support/eventually.ts';
import { freePorts } from '../../support/free-port.ts';
import { codeBlock, commandLine, commands } from '../../support/manual/manual.ts';
import { testsAreSteps } from '../../support/steps.ts';
import { type Cable, Machine } from './machine.ts';

const SLOW_MS = 300_000;
const TRAEFIK_YAML = codeBlock('proxies.md', 'name: traefik');
const STEPS = [
  ...commands('nat.md', 'tsflannel init'),
  { host: 'server', line: commandLine('proxies.md', 'network create') },
  { host: 'server', line: commandLine('proxies.md', 'traefik.yaml up') },
];
const API_YAML = `${codeBlock('proxies.md', 'traefik.enable')}
    image: busybox
    command: [/busybox, httpd, -f, -p, "8000"]
networks:
  default: { name: shop, external: true }`;

/** The server has a public address, and a firewall with only the ports that the guides open. */
const SERVER = `
  sed -i 's|^Address=.*|Address=203.0.113.10/24\\nGateway=203.0.113.1|' /etc/systemd/network/05-lan1.network
  networkctl reload
  cat >/etc/nftables.conf <<END
table inet provider {
  chain ports {
    type filter hook prerouting priority -150
    iifname != $cable accept
    ct state established,related accept
    tcp dport { 80, 6473 } accept
    udp dport { 6473, 51820 } accept
    drop
  }
}
END
  systemctl enable --now nftables`;

const HOME = `
  networkctl reload
  ip netns add router
  ip link set $cable netns router
  ip link add name lan up type veth peer name lan netns router
  ip -n router -batch - <<END
link set $cable up
link set lan up
address add 203.0.113.1/24 dev $cable
address add 192.168.1.1/24 dev lan
END
  ip netns exec router sh -ec "
    sysctl -qw net.ipv4.ip_forward=1
    iptables -t nat -A POSTROUTING -o $cable -j MASQUERADE
    iptables -A INPUT -i $cable -m conntrack --ctstate NEW -j DROP
    iptables -A FORWARD -i $cable -m conntrack --ctstate NEW -j DROP"
  ip address add 192.168.1.50/24 dev lan
  ip route replace default via 192.168.1.1`;

const machines: Machine[] = [];
let server: Machine;
let home: Machine;

testsAreSteps();
beforeAll(async () => {
  const [first = 0, second = 0] = await freePorts(2);
  server = await startHost('server', { number: 1, port: first, peerPort: second }, SERVER);
  [home] = await Promise.all([
    startHost('home', { number: 2, port: second, peerPort: first }, HOME),
    importTraefik(),
  ]);
  await home.shell(`
    echo 'served at home' >index.html
    tar -c index.html -C /bin busybox | docker import - busybox`);
});
beforeEach(() =>
  onTestFailed(async () => {
    for (const machine of machines) process.stderr.write(await machine.report());
  }),
);
afterAll(async () => {
  for (const machine of machines) await machine.stop();
});

/** Boots a host with tsflannel and Compose. The script `network` gets the interface to the other machine as `$cable`. */
async function startHost(name: string, cable: Cable, network: string): Promise<Machine> {
  const machine = await Machine.start(1, cable);
  machines.push(machine);
  await machine.rename(name);
  await machine.install();
  await machine.put(COMPOSE, 'docker-compose');
  await machine.shell(`
    install -D docker-compose .docker/cli-plugins/docker-compose
    cable=$(ip -brief address show to 10.99.1.0/24 | cut -d ' ' -f 1)
    sed -i /^Gateway=/d /etc/systemd/network/10-wire.network
    ${network}`);
  return machine;
}

async function importTraefik(): Promise<void> {
  await server.put(TRAEFIK, 'traefik');
  await server.shell(`
    tar -c --dereference traefik /lib64/ld-linux-x86-64.so.2 |
      docker import --change 'ENTRYPOINT ["/traefik"]' - traefik:3`);
}

/** What a visitor on the internet gets, once the server responds without an error. */
function visit(): Promise<string> {
  const request = "timeout 20 busybox wget -qO- --header 'Host: shop.example.org' http://203.0.113.10/";
  return eventually('a page', () => home.shell(`ip netns exec router ${request}`), SLOW_MS);
}

test('Traefik on the server routes to a container behind a home router', async () => {
  await server.shell(`cat >traefik.yaml <<'END'\n${TRAEFIK_YAML}\nEND`);
  let token = '';
  for (const { host, line } of STEPS) {
    const machine = host === 'server' ? server : home;
    const output = await machine.shell(`TSFLANNEL_TIMEOUT=300s ${line.replace('TOKEN', token)}`);
    token = /tsf1\.\S+/.exec(output)?.[0] ?? token;
  }
  await home.shell(`docker compose -p shop -f - up -d <<'END'\n${API_YAML}\nEND`);
  expect(await visit()).toBe('served at home\n');
  expect(await server.shell('wg show all endpoints')).toContain('203.0.113.1:');
});

test('the site returns by itself after a reboot of the server', async () => {
  await server.reboot();
  expect(await visit()).toBe('served at home\n');
});
