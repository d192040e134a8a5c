/** A restricted network under systemd and the agent's own unit, through restarts and boots. Only in the long run. */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { run } from '../support/command.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { installPodman } from '../support/docker/podman.ts';
import { becomes, passes } from '../support/eventually.ts';
import { Namespace } from '../support/lab/namespace.ts';
import { allTraffic, type Peer, serve, surprises, type Trial } from '../support/lab/reachability.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { ALLOW_FROM, CAST, ENFORCE, labelOptions, matrix } from '../support/samples/restricted.ts';

const ROUTER = { name: 'the LAN', address: '10.99.1.1' };
/** Another address of the lab's router. */
const INTERNET = { name: 'the internet', address: '192.0.2.1' };
const NAMES = CAST.map(({ name }) => name).join(' ');

describe.each([
  { runtime: 'docker', release: 'bookworm' },
  { runtime: 'podman', release: 'bookworm' },
  { runtime: 'podman', release: 'trixie' },
])('$runtime of Debian $release', { timeout: 400_000 }, ({ runtime, release }) => {
  let root: DebianRoot;

  useLab(async (lab) => {
    const lan = await lab.l2('lan');
    await lan.configure([
      `address add ${ROUTER.address}/24 dev ${lan.bridge}`,
      `address add ${INTERNET.address}/32 dev lo`,
    ]);
    await serve(lan);
    const host = await lab.host('a', { l2: lan, address: '10.99.1.11/24', gateway: ROUTER.address });
    // Docker's overlays cannot be on the root, which is one itself.
    const images = join(host.directory, 'docker');
    await run(['mount', '--mkdir', '--types', 'tmpfs', 'none', images]);
    root = await DebianRoot.on(host, { '/var/lib/docker': images });
    await root.installProgram();
    await root.shell(`echo 'nameserver ${ROUTER.address}' | install -m 644 /dev/stdin /etc/resolv.conf`);
    if (runtime === 'podman') await installPodman(root, release);
    await root.shell(`
      systemctl --quiet enable --now ${runtime === 'podman' ? 'podman.socket' : 'docker'}
      tar -c -C /bin busybox | ${runtime} import - tools
      tsflannel init --iface eth0 --docker
      tsflannel network create web ${ENFORCE.join(' ')} --egress internet --timeout 60s`);
    for (const { name, labels } of CAST) {
      const options = ['--name', name, '--network=web', '--stop-signal=KILL', ...labelOptions(labels)];
      await root.run([runtime, 'create', ...options, 'tools', '/busybox', 'sleep', 'inf']);
    }
  });

  /** Starts all containers, and returns the trials among them and to the outside. */
  async function startAll(): Promise<{ inside: readonly Trial[]; outside: readonly Trial[] }> {
    await root.shell(`${runtime} start ${NAMES}`);
    const format = '{{.State.Pid}} {{.NetworkSettings.Networks.web.IPAddress}}';
    const lines = (await root.shell(`${runtime} inspect --format '${format}' ${NAMES}`)).split('\n');
    const peers = CAST.map(({ name }, place): Peer => {
      const [pid, address = ''] = lines[place]?.split(' ') ?? [];
      return { name, address, namespace: new Namespace(name, `../..${root.pathOf(`/proc/${pid}/ns/net`)}`) };
    });
    for (const { namespace } of peers) await serve(namespace);
    const outside = peers.flatMap((each) => [
      ...allTraffic(each, ROUTER, false),
      ...allTraffic(each, INTERNET, true),
    ]);
    // The router replies to UDP from its other address.
    return {
      inside: matrix(peers),
      outside: outside.filter((each) => !each.passes || each.traffic !== '5432/udp'),
    };
  }

  const closed = (trials: readonly Trial[]): readonly Trial[] =>
    trials.map((trial) => ({ ...trial, passes: false }));

  /** Permissions may take a moment, but nothing else may pass meanwhile. */
  async function comesToHold(trials: readonly Trial[]): Promise<void> {
    expect(await surprises(trials.filter((trial) => !trial.passes))).toEqual([]);
    await passes('the matrix holds', async () => expect(await surprises(trials)).toEqual([]));
  }

  test('the matrix holds, also after a restart of the runtime and while the agent is stopped', async () => {
    await comesToHold((await startAll()).inside);
    await root.shell(runtime === 'docker' ? 'systemctl restart docker' : 'podman stop --all');
    const { inside, outside } = await startAll();
    await comesToHold([...inside, ...outside]);
    await becomes(
      'the service address',
      () => root.shell(`${runtime} exec api-a /busybox nslookup -type=a store.`),
      /10\.6\.0\./,
    );
    await passes('all containers are admitted', async () => {
      expect(await root.shell('tsflannel status --json')).not.toMatch(/arp-not-sent|not-admitted/);
    });
    await root.shell('systemctl stop tsflannel');
    expect(await surprises([...inside, ...outside])).toEqual([]);
  });

  if (runtime === 'podman')
    test('the matrix holds after "podman network reload", and a pod has one policy and its members\' names', async () => {
      await root.shell('podman stop --all; systemctl start tsflannel');
      const { inside } = await startAll();
      const settle = 'tsflannel network update web --policy enforce --timeout 60s';
      await root.shell(`${settle}; podman network reload --all`);
      await comesToHold(inside);

      await root.shell(`
        podman pod create --name cache --network web --label ${ALLOW_FROM}=/backup:80 \\
          --infra-image tools --infra-command '/busybox sleep 3600'
        podman run --detach --pod cache --name member --label io.tsflannel.service=pooled \\
          --label '${ALLOW_FROM}=*/*' tools /busybox httpd -f
        ${settle}`);
      const connect = (client: string, name = 'cache'): Promise<string> =>
        root.shell(`podman exec ${client} /busybox nc -w 2 ${name} 80 </dev/null`);
      await passes("the pod's label admits a client", () => connect('backup'));
      for (const name of ['member', 'pooled'])
        await passes(`${name} is reached`, () => connect('backup', name));
      await expect(connect('api-a')).rejects.toThrow(/timed out/);
      await passes('status names only the label', async () => {
        const status = await root.shell('tsflannel status --json');
        expect(status).toContain('allow-from-bypassed');
        expect(status).not.toMatch(/not-admitted|not-applied|not-shared/);
      });
      await root.shell('podman pod rm --force --time 0 cache');
    });

  test('after a boot without the agent, containers reach only the internet until it starts', async () => {
    await root.shell('systemctl --quiet disable tsflannel; mv /etc/systemd/system/tsflannel.service /root/');
    await root.powerCycle();
    await root.host.sysctl('net.bridge.bridge-nf-call-iptables', 0);
    const { inside, outside } = await startAll();
    expect(await surprises([...closed(inside), ...outside])).toEqual([]);
    await root.shell(
      'mv /root/tsflannel.service /etc/systemd/system/; systemctl --quiet enable --now tsflannel',
    );
    await comesToHold([...inside, ...outside]);
  });

  test('the matrix holds after a power cut, and the network is closed after down', async () => {
    await root.powerCycle();
    const { inside, outside } = await startAll();
    await comesToHold([...inside, ...outside]);
    await root.shell('tsflannel down --yes');
    expect(await surprises([...closed(inside), ...outside])).toEqual([]);
  });

  test('no table or drop-in outlasts the network', async () => {
    await root.shell(
      `${runtime} rm --force ${NAMES}; ${runtime} network rm web; tsflannel down --purge --yes`,
    );
    expect(await root.shell('nft list tables; ls /etc/systemd/system/*.d || true')).not.toMatch(
      /tsflannel-(restricted|policy)/,
    );
  });
});
