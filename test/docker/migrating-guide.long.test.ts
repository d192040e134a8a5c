/**
 * Types docs/guides/migrating.md as it is printed, there and back, on two hosts with systemd, Docker and etcd. Of the two
 * external hosts, only `client` has routes to the containers. TSFLANNEL_TEST_FLANNELD names a real flanneld to run in place of
 * the imitation. Only in the long run.
 */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { bootDockerHost } from '../support/docker/booted-host.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { becomes, eventually } from '../support/eventually.ts';
import { PROGRAMS } from '../support/kubernetes/control-plane.ts';
import { PodNamespace, writeFile } from '../support/kubernetes/node.ts';
import type { Host } from '../support/lab/lab.ts';
import { connectTcp, listenTcp, RunningPing } from '../support/lab/probes.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { importImage, readPage } from '../support/manual/manual.ts';
import { repository } from '../support/repository.ts';

const FLANNELD =
  process.env['TSFLANNEL_TEST_FLANNELD'] ?? join(repository, 'test/support/docker/flanneld.sh');
const CONFIG = { Network: '10.2.0.0/16', Backend: { Type: 'host-gw' } };
const ETCD = 'http://10.99.1.1:2379';
const DROP_INS = '/etc/systemd/system/docker.service.d';
const WAIT_MS = 60_000;

const FLANNELD_UNIT = `[Service]
Type=notify
NotifyAccess=all
Environment=ETCDCTL_ENDPOINTS=${ETCD}
ExecStart=/usr/local/bin/flanneld --ip-masq --etcd-endpoints=${ETCD}
[Install]
WantedBy=multi-user.target`;

const FLANNEL_DROP_IN = `[Unit]
Requires=flanneld.service
After=flanneld.service
[Service]
EnvironmentFile=/run/flannel/subnet.env
ExecStart=
ExecStart=dockerd -H fd:// --containerd=/run/containerd/containerd.sock --bip=\${FLANNEL_SUBNET} --mtu=\${FLANNEL_MTU} --ip-masq=false`;

interface DockerHost {
  readonly root: DebianRoot;
  /** The address of its container, which must never change. */
  readonly boxIp: string;
}

let gateway: Host;
let client: Host;
let a: DockerHost;
let b: DockerHost;
let token = '';

function type(root: DebianRoot, lines: string): Promise<string> {
  return root.shell(`cd /srv; export TSFLANNEL_TIMEOUT=60s ETCDCTL_ENDPOINTS=${ETCD}\n${lines}`);
}

/** The guide's first code block that has these words, with its placeholders filled in. */
function block(words: string): string {
  const blocks = readPage('migrating.md').match(/(?<=```sh\n).*?(?=```)/gs) ?? [];
  const found = blocks.find((each) => each.includes(words));
  if (found === undefined) throw new Error(`The guide has no code block with "${words}"`);
  return found
    .replace('ADDR,ADDR,ADDR', `${a.root.host.address},${b.root.host.address}`)
    .replace('CIDR,CIDR', `${client.address}/32`)
    .replace('TOKEN ADDR', `${token} ${a.root.host.address}`);
}

function follow({ root }: DockerHost, words: string): Promise<string> {
  return type(root, block(words));
}

async function installFlannel(root: DebianRoot): Promise<DockerHost> {
  await root.put(FLANNELD, '/srv');
  await root.put(join(PROGRAMS, 'etcdctl'), '/usr/local/bin');
  await writeFile(root, '/etc/systemd/system/flanneld.service', FLANNELD_UNIT);
  await writeFile(root, `${DROP_INS}/flannel.conf`, FLANNEL_DROP_IN);
  await importImage(root, 'box', [], ['/bin/busybox', 'sh', '-c', '/bin/busybox sleep 1d; exit']);
  await eventually('etcd responds', () =>
    type(root, `etcdctl put /coreos.com/network/config '${JSON.stringify(CONFIG)}'`),
  );
  await root.shell(`
    mv /srv/flanneld* /usr/local/bin/flanneld
    systemctl enable --now flanneld
    systemctl restart docker
    docker run --detach --restart always --stop-timeout 0 box pod=box`);
  const boxIp = await (await box(root)).address();
  await client.ip(`route add ${boxIp} via ${root.host.address}`);
  return { root, boxIp };
}

function box(root: DebianRoot): Promise<PodNamespace> {
  return eventually('the container runs', () => PodNamespace.find(root, 'box'), WAIT_MS);
}

function bothDirections(): readonly (readonly [DockerHost, DockerHost])[] {
  return [
    [a, b],
    [b, a],
  ];
}

/** Checks the connections of both containers, and the source address that each one arrives with. */
async function expectConnections({ areContainersMasqueraded = false } = {}): Promise<void> {
  for (const [own, other] of bothDirections()) {
    const ownBox = await box(own.root);
    const otherBox = await box(other.root);
    const server = await listenTcp(ownBox, 80);
    const sources = async () => ({
      outbound: await connectTcp(ownBox, gateway.address, 80),
      fromClient: await connectTcp(client, own.boxIp, 80),
      fromContainer: await connectTcp(otherBox, own.boxIp, 80),
    });
    const expected = {
      outbound: own.root.host.address,
      fromClient: client.address,
      fromContainer: areContainersMasqueraded ? other.root.host.address : other.boxIp,
    };
    await becomes(`the connections of ${own.root.host.name}`, sources, expected, WAIT_MS);
    await server.stop();
  }
}

async function startPings(): Promise<readonly RunningPing[]> {
  const pings: RunningPing[] = [];
  const options = { intervalMs: 50 };
  for (const [own, other] of bothDirections()) {
    const ownBox = await box(own.root);
    pings.push(
      new RunningPing(ownBox, gateway.address, options),
      new RunningPing(ownBox, other.boxIp, options),
      new RunningPing(client, own.boxIp, options),
    );
  }
  for (const ping of pings) await ping.answered(1);
  return pings;
}

async function migrateHost(host: DockerHost, words: string): Promise<string> {
  await follow(host, 'flannel.conf.saved');
  const printed = await follow(host, words);
  expect(printed).not.toMatch(/restart/i);
  await follow(host, '--format dropin');
  await expectConnections();
  return printed;
}

async function migrate(): Promise<void> {
  await follow(a, 'ETCDCTL_API=3');
  const printed = await migrateHost(a, '--peers');
  token = /tsf1\.\S+/.exec(printed)?.[0] ?? '';
  expect(printed).toContain(/tsflannel join.*/.exec(block('tsflannel join'))?.[0]);
  await migrateHost(b, 'tsflannel join');
  for (const host of [a, b]) await follow(host, 'TSFLANNEL_ADOPT_FLANNEL');
}

async function goBackAfterLeasesExpired(): Promise<void> {
  await type(a.root, 'etcdctl del --prefix /coreos.com/network/subnets');
  for (const host of [b, a]) {
    await follow(host, 'tsflannel down');
    expect(await host.root.shell(`ls ${DROP_INS}`)).toBe('flannel.conf\n');
  }
}

describe('docs/guides/migrating.md', { timeout: 300_000 }, () => {
  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    gateway = await lab.host('gateway', { l2, address: '10.99.1.1/24' });
    client = await lab.host('client', { l2, address: '10.99.1.50/24' });
    await listenTcp(gateway, 80);
    const urls = [`--listen-client-urls=${ETCD}`, `--advertise-client-urls=${ETCD}`];
    gateway.start([join(PROGRAMS, 'etcd'), `--data-dir=${gateway.directory}/etcd`, ...urls]);
    a = await installFlannel(await bootDockerHost(lab, l2, 'a', '10.99.1.11'));
    b = await installFlannel(await bootDockerHost(lab, l2, 'b', '10.99.1.12'));
  });

  test('the preview succeeds while flanneld runs, and says what will change', async () => {
    await follow(a, 'ETCDCTL_API=3');
    expect(await follow(a, '--dry-run')).toMatch(/AllowedSources.*agent masquerades.*Stop flanneld/s);
    await expectConnections();
  });

  test('the migration loses no packet of containers or of the routed client', async () => {
    const pings = await startPings();
    await migrate();
    await expectConnections();
    for (const ping of pings) {
      const { sent, received } = await ping.stop();
      expect(received).toBe(sent);
    }
  });

  test('a routed client that is not in AllowedSources is cut off, as the preview says', async () => {
    const server = await listenTcp(await box(a.root), 80);
    await gateway.ip(`route add ${a.boxIp} via ${a.root.host.address}`);
    expect(await connectTcp(gateway, a.boxIp, 80)).toBeNull();
    await gateway.ip(`route del ${a.boxIp}`);
    await server.stop();
  });

  test('going back keeps the subnets after their leases have expired', async () => {
    await goBackAfterLeasesExpired();
    await expectConnections();
  });

  test("after a second migration and a power cut, the agent still has flanneld's masquerade", async () => {
    await migrate();
    await Promise.all([a, b].map(({ root }) => root.powerCycle()));
    await expectConnections();
    for (const { root } of [a, b])
      expect(await root.shell('cat /run/flannel/subnet.env')).toContain('FLANNEL_IPMASQ=true');
  });

  test("going back works after that boot too, and Docker restarts with flannel's drop-in", async () => {
    await goBackAfterLeasesExpired();
    await expectConnections({ areContainersMasqueraded: true });
    for (const { root } of [a, b]) await root.shell('systemctl restart docker');
    await expectConnections();
  });
});
