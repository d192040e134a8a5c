/**
 * `record-hosts.js RELEASE PACKAGE`: has the program in the folder PACKAGE run a cluster of three hosts that uses all
 * its features, and packs what it has written into the release's archive. Needs root.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { COMPOSE } from '../../support/docker/compose.ts';
import { until } from '../../support/eventually.ts';
import { type L2, Lab } from '../../support/lab/lab.ts';
import { type LightContainer, LightHost } from '../../support/lab/light-containers.ts';
import { Machine } from '../../support/lab/machine.ts';
import { listen, seenAs } from '../../support/lab/sockets.ts';
import { repository } from '../../support/repository.ts';
import {
  ADDRESSES,
  BOOT_ID,
  DNS_NAME,
  DOCKER_COMMAND,
  type HostName,
  PACKAGE,
  PORT,
  PROJECT_DIRECTORY,
  packArchive,
  REPORTS_FILE,
  type Reports,
  ROUTER,
  SNAPSHOT_FILE,
  type SpreadReport,
} from './recording.ts';

/** Enough changes for Raft to replace the start of its log by a snapshot. */
const FILLING_TOKENS = 120;
/** The image of all containers, which has no labels. */
const IMAGE_ID = `sha256:${'1'.repeat(64)}`;

/** The stand-in engine is too small for Docker's client. This one reads Compose files, lists networks, and does nothing else. */
const DOCKER_CLIENT = `#!/bin/sh
case "$*" in
  compose*' config'* | 'compose version'*) shift; exec ${COMPOSE} "$@" ;;
  'network ls'*--filter*) ;;
  'network ls'*) curl -s --noproxy docker --unix-socket /run/docker.sock http://docker/networks | grep -oP '"Name":"\\K[^"]+' ;;
esac
`;

interface RecordedHost {
  readonly machine: Machine;
  readonly docker: LightHost;
}

const [release = '', packageDirectory = ''] = process.argv.slice(2);

/** Creates a host with the program installed. Its changes to /etc and /usr collect in the folder `upper`. */
async function createHost(lab: Lab, l2: L2, name: HostName): Promise<RecordedHost> {
  const address = `${ADDRESSES[name]}/24`;
  const host = await lab.host(name, { l2, address: `${address} scope global` });
  await host.run(['sysctl', '--quiet', 'net.ipv4.conf.all.route_localnet=1']);
  await host.configure([
    'address delete 127.0.0.1/8 dev lo',
    'address add 127.0.0.1/32 dev lo',
    `route add default via ${ROUTER}`,
  ]);
  const machine = await Machine.create(lab, host);
  const { bin } = JSON.parse(readFileSync(join(packageDirectory, 'package.json'), 'utf8'));
  await machine.sh(`
    cd ${host.directory}
    for top in etc usr; do
      mkdir -p upper/$top work/$top
      mount -t overlay overlay -o lowerdir=/$top,upperdir=upper/$top,workdir=work/$top /$top
    done
    echo ${BOOT_ID} >boot-id
    mount --bind boot-id /proc/sys/kernel/random/boot_id
    mount --bind --mkdir ${packageDirectory} ${PACKAGE}
    ln -sf ${PACKAGE}/${bin.tsflannel} /usr/local/bin/tsflannel
    rm -f bin/tsflannel /etc/resolv.conf
    sed -i '1a [[ $* != *daemon-reload ]] || exit 0' bin/systemctl
    chmod 700 /var/lib/tsflannel
    mkdir -p /etc/NetworkManager /etc/systemd/system
    echo 'nameserver ${ROUTER}' >/etc/resolv.conf
    printf '[Service]\\nExecStart=${DOCKER_COMMAND}\\n' | install -m 644 /dev/stdin /etc/systemd/system/docker.service`);
  const docker = await LightHost.on(lab, host);
  docker.engine.version = { Version: '28.5.2', ApiVersion: '1.51', MinAPIVersion: '1.24' };
  docker.engine.answers.set(`/images/${IMAGE_ID}/json`, (response) => response.end('{"Config":{}}'));
  await machine.sh(`ln -s ${docker.engine.socket} /run/docker.sock; echo ${process.pid} >/run/docker.pid`);
  return { machine, docker };
}

/** Runs a command that must succeed, and resolves with its JSON document. */
async function tsflannel<T>({ machine }: RecordedHost, words: string, directory = '/root'): Promise<T> {
  return JSON.parse(await machine.sh(`cd ${directory} && TSFLANNEL_TIMEOUT=30s tsflannel ${words} --json`));
}

async function awaitOutput(host: RecordedHost, words: string, wanted: string): Promise<void> {
  await until(`"${words}" has ${wanted}`, async () =>
    JSON.stringify(await tsflannel(host, words)).includes(wanted),
  );
}

/** Starts a container of a Compose project, such as `shop/api`, on the network `web`. It serves port 8000. */
async function runContainer(
  { machine, docker }: RecordedHost,
  compose: string,
  labels: Readonly<Record<string, string>> = {},
): Promise<LightContainer> {
  const [project = '', service = ''] = compose.split('/');
  const container = await docker.create(`${project}-${service}-${machine.name}`, 'web', {
    'com.docker.compose.project': project,
    'com.docker.compose.service': service,
    ...labels,
  });
  await listen(container.namespace, [8000]);
  const Ports = [{ IP: '0.0.0.0', PrivatePort: 8000, PublicPort: 8000, Type: 'tcp' }];
  const published = machine.name === 'b' && { Ports };
  docker.start({ ...container.entry, Image: service, inspection: { Image: IMAGE_ID }, ...published });
  return container;
}

/** Host a votes and has a container on docker0, b runs pods, and c is ephemeral. Resolves with a join token. */
async function formCluster(): Promise<string> {
  // An agent writes the boot filters only where systemd runs.
  for (const { machine } of hosts)
    await machine.sh('tsflannel service install && mkdir -p /run/systemd/system');
  const options = `--detach --port ${PORT}`;
  await tsflannel(a, `init ${options} --ip-masq --dns-name ${DNS_NAME}`);
  const { token } = await tsflannel<{ token: string }>(a, 'token create --role learner --ttl 48h --uses 5');
  const ephemeral = await tsflannel<{ token: string }>(a, 'token create --ephemeral');
  await tsflannel(b, `join ${token} ${ADDRESSES.a}:${PORT} ${options} --learner --fast-path`);
  await tsflannel(c, `join ${ephemeral.token} ${ADDRESSES.a}:${PORT} ${options} --learner --shortcut=false`);

  const config = {
    Network: '10.5.0.0/16',
    Backend: { Type: 'host-gw', MTU: 1_400 },
    AllowedSources: ['192.168.1.0/24'],
  };
  await a.machine.sh(`echo '${JSON.stringify(config)}' >/root/network.json`);
  await tsflannel(a, 'config set network.json');
  const free = ['10.5.77.0/24', '10.5.78.0/24', '10.5.79.0/24', '10.5.80.0/24'].find((subnet) =>
    hosts.every(({ machine }) => machine.subnet !== subnet),
  );
  await tsflannel(a, `lease reserve ${free} b`);

  await tsflannel(a, 'docker-opts --format dropin --apply');
  await tsflannel(c, 'docker-opts --apply');
  await tsflannel(b, 'docker-opts --format cni --apply --cni-dir /etc/cni/net.d');
  const { address } = await a.machine.container(lab);
  a.docker.engine.networks.push({
    Id: 'bridge',
    Name: 'bridge',
    Driver: 'bridge',
    IPAM: { Config: [{ Subnet: a.machine.subnet }] },
    Options: {
      'com.docker.network.bridge.name': 'docker0',
      'com.docker.network.bridge.default_bridge': 'true',
    },
  });
  a.docker.engine.emit({ Type: 'network', Action: 'create', Actor: { ID: 'bridge' } });
  a.docker.start({ Id: 'c'.repeat(64), Names: ['/cache'], networks: ['bridge'], address });
  await awaitOutput(b, 'names', 'cache');
  return token;
}

/** Creates networks, containers and a service, and has some of their connections denied. */
async function runApplications(): Promise<void> {
  await tsflannel(a, 'network create vault --internal');
  await tsflannel(a, 'network create web --share-labels traefik --host-access=a');
  await tsflannel(a, 'network update web --policy audit --allow-from edge/traefik');
  await tsflannel(a, 'network update vault --policy enforce');
  await tsflannel(a, 'network update web --egress audit --egress-projects blog --allow-to 192.168.1.5:25');
  const labels = { 'io.tsflannel.service': 'backend', 'traefik.enable': 'true' };
  await runContainer(a, 'shop/api', labels);
  const remote = await runContainer(b, 'shop/api', labels);
  await runContainer(c, 'blog/worker', { 'io.tsflannel.allow-from': 'app' });
  const client = await runContainer(a, 'blog/app');
  for (const name of ['shop-api-b', 'blog-worker-c', client.name]) await awaitOutput(a, 'names', name);

  const { host } = a.machine;
  await listen(host, [25]);
  await host.ip('address add 192.168.9.1/32 dev lo');
  await until('denied connections', async () => {
    await seenAs(client.namespace, '192.168.9.1', 25);
    await seenAs(client.namespace, remote.address, 8000);
    const { denials, egressDenials } = await a.machine.ask('applications', { withConnections: true });
    return denials?.length === 1 && egressDenials?.length === 1;
  });
}

/** Spreads a project whose database has left its data on host a. */
async function spreadProject(): Promise<SpreadReport> {
  writeFileSync(join(a.machine.host.directory, 'bin/docker'), DOCKER_CLIENT, { mode: 0o755 });
  const services = {
    web: { image: 'web', ports: ['80:80'] },
    db: { image: 'db', volumes: ['./data:/data'] },
  };
  await a.machine.sh(`
    mkdir -p ${PROJECT_DIRECTORY}/data && cd ${PROJECT_DIRECTORY}
    head -c 100 /dev/zero >data/table
    echo '${JSON.stringify({ services })}' >compose.yaml`);
  return await tsflannel(a, 'spread a b=db --yes', PROJECT_DIRECTORY);
}

async function fillLog(): Promise<void> {
  for (let count = 0; count < FILLING_TOKENS; count++) {
    const { id } = await a.machine.ask('tokenCreate', { role: 'learner', ttlMs: 60_000, uses: null });
    await a.machine.ask('tokenRevoke', { id });
  }
}

async function readDocuments(): Promise<Reports['documents']> {
  const commands = [
    'members',
    'leases',
    `leases --history ${b.machine.subnet}`,
    'config get',
    'config history',
    'token list',
    'names',
    'network ls',
    'network inspect web',
    'service ls',
    'connections',
    'port ls',
  ];
  const documents: Record<string, unknown> = {};
  for (const command of commands) documents[command] = await tsflannel(a, command);
  return documents;
}

/** Writes the archive. Throws if a file names a folder of this machine. */
async function pack(reports: Reports): Promise<void> {
  const staged = join(lab.directory, 'archive');
  mkdirSync(staged);
  writeFileSync(join(staged, REPORTS_FILE), `${JSON.stringify(reports, null, 2)}\n`);
  for (const { machine } of hosts)
    await machine.sh(`
      mkdir -p ${staged}/${machine.name}/var && cd ${staged}/${machine.name}
      cp -a ${machine.host.directory}/{upper/{etc,usr},run} .
      cp -a /var/lib var
      rm -rf usr/local run/{docker.*,mount,systemd,xtables.lock} run/tsflannel/agent.{log,pid} var/lib/tsflannel/raft/LOG*
      find . -type s -delete -o -type c -delete`);
  const ownPaths = [lab.directory, repository, packageDirectory].map((path) => `-e ${path}`).join(' ');
  await a.machine.sh(`
    cd ${staged}
    cp /root/${SNAPSHOT_FILE} .
    install -D -m 644 ${PACKAGE}/deploy/tsflannel.service a${PACKAGE}/deploy/tsflannel.service
    tar -cC / .${PROJECT_DIRECTORY} | tar -xC a
    ! grep -rlF ${ownPaths} .`);
  packArchive(staged, release);
}

await using lab = await Lab.createPlain();
const l2 = await lab.l2('x');
const a = await createHost(lab, l2, 'a');
const b = await createHost(lab, l2, 'b');
const c = await createHost(lab, l2, 'c');
const hosts = [a, b, c];
await using _a = a.docker.engine;
await using _b = b.docker.engine;
await using _c = c.docker.engine;

const token = await formCluster();
await runApplications();
const spread = await spreadProject();
await fillLog();
// These changes are only in the log, after Raft's snapshot.
await tsflannel(a, 'token create --role learner --uses 1');
await tsflannel(a, 'port add 2222:8000 --on a --to b');
await tsflannel(a, 'member drain c');

const documents = await readDocuments();
await tsflannel(a, `snapshot save ${SNAPSHOT_FILE}`);
const snapshot = await tsflannel(a, `snapshot inspect ${SNAPSHOT_FILE}`);
for (const { machine } of hosts) await machine.sh('systemctl stop tsflannel');
await pack({ stoppedAt: new Date().toISOString(), token, documents, snapshot, spread });
