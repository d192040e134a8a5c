/** The launch template of docs/guides/unattended.md under systemd with Docker, through removals and returns. Only in the long run. */
import { readFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { parse } from 'yaml';
import { bootWithDocker } from '../support/docker/booted-host.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { becomes, passes } from '../support/eventually.ts';
import { containing } from '../support/expected.ts';
import { useLab } from '../support/lab/use-lab.ts';

interface CloudConfig {
  readonly write_files: readonly { path: string; content: string; permissions?: string }[];
  readonly runcmd: readonly string[];
}

const GUIDE = readFileSync(new URL('../../docs/guides/unattended.md', import.meta.url), 'utf8');
const TEMPLATE: CloudConfig = parse(/## An autoscaling group.*?```yaml\n(.*?)```/s.exec(GUIDE)?.[1] ?? '');
const ROUTER = '10.0.0.1';
const MOUNTS = '-v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro';
const NETWORKS = ['tsflannel', 'app'];
const TIMER_DROP_IN = '/run/systemd/system/tsflannel-join.timer.d/soon.conf';

function writeFile(root: DebianRoot, path: string, input: string, mode = '0644'): Promise<string> {
  return root.run(['sh', '-ec', 'mkdir -p "$(dirname "$0")"; cat >"$0"; chmod "$1" "$0"', path, mode], {
    input,
  });
}

/** Does what cloud-init does with the template. */
async function launch(root: DebianRoot, token: string): Promise<void> {
  for (const { path, content, permissions } of TEMPLATE.write_files)
    await writeFile(root, path, content.replace('tsf1.…', token), permissions);
  await root.shell(TEMPLATE.runcmd.join('\n'));
}

/** Starts the container HOST-NETWORK, which serves its name. */
async function serve(root: DebianRoot, network: string): Promise<void> {
  const name = `${root.host.name}-${network}`;
  // `join` waits only for the network tsflannel.
  if (network === 'app') await passes('app exists', () => root.shell('docker network inspect app'));
  const command = `sh -c 'echo ${name} >/index.html; exec busybox httpd -f'`;
  await root.shell(`docker run --detach --name ${name} --network ${network} ${MOUNTS} tools ${command}`);
}

function request(client: DebianRoot, server: DebianRoot, network: string): Promise<string> {
  const wget = `busybox timeout 5 busybox wget -qO- ${server.host.name}-${network}`;
  return client.shell(`docker exec ${client.host.name}-${network} ${wget} || echo failed`);
}

describe("the guide's autoscaling group", { timeout: 400_000 }, () => {
  let voter: DebianRoot;
  let worker: DebianRoot;
  let newcomer: DebianRoot;
  let token: string;

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    await l2.ip(`address add ${ROUTER}/24 dev ${l2.bridge}`);
    const boot = async (name: string, address: string): Promise<DebianRoot> =>
      bootWithDocker(await lab.host(name, { l2, address, gateway: ROUTER }), ROUTER);
    voter = await boot('voter', '10.0.0.11/24');
    worker = await boot('worker', '10.0.0.21/24');
    newcomer = await boot('newcomer', '10.0.0.22/24');
  });

  async function createToken(): Promise<void> {
    ({ token } = JSON.parse(await voter.shell('tsflannel token create --ephemeral --ttl 30d --json')));
  }

  async function whileWorkerIsRemoved(step: () => Promise<void>): Promise<void> {
    await worker.host.run([
      'nft',
      'table ip cut { chain in { type filter hook prerouting priority -400; iif eth0 drop; }; }',
    ]);
    await passes('the worker is removed', async () => {
      await voter.shell('tsflannel member prune --down-for 1ms --yes');
      expect(await voter.shell('tsflannel member ls')).not.toContain('worker');
    });
    await step();
    await worker.host.run(['nft', 'delete table ip cut']);
  }

  async function allConnect(): Promise<void> {
    for (const network of NETWORKS) {
      await becomes('the response', () => request(worker, newcomer, network), `newcomer-${network}\n`);
      await becomes('the response', () => request(newcomer, worker, network), `worker-${network}\n`);
    }
    await passes('the worker is healthy', () => worker.shell('tsflannel status'));
  }

  async function timerLogs(text: string): Promise<void> {
    await becomes('the journal', () => worker.shell('journalctl --unit tsflannel-join'), containing(text));
  }

  test('containers can start as soon as runcmd has ended', async () => {
    await voter.shell('tsflannel init --docker --timeout 60s; tsflannel network create app --timeout 60s');
    await createToken();
    await writeFile(worker, TIMER_DROP_IN, '[Timer]\nOnUnitInactiveSec=5s\n');
    await launch(worker, token);
    for (const network of NETWORKS) await serve(worker, network);
    await becomes('the names', () => voter.shell('tsflannel names'), containing('worker-app'));
  });

  test('the timer brings a removed host back with its containers, after a newcomer has joined', async () => {
    await whileWorkerIsRemoved(async () => {
      await launch(newcomer, token);
      for (const network of NETWORKS) await serve(newcomer, network);
    });
    await timerLogs('has joined again');
    await allConnect();
  });

  test('after a recovery the timer fails until it has a new token', async () => {
    await voter.shell(
      'systemctl stop tsflannel; tsflannel recover --force-new-cluster --yes; systemctl start tsflannel',
    );
    await timerLogs('recovered without this host');
    await createToken();
    for (const root of [worker, newcomer]) await writeFile(root, '/root/token', token, '0600');
    await newcomer.shell('systemctl start tsflannel-join.service');
    await allConnect();
  });

  test('a host that has lost its subnet reaches no wrong container, and the advice cures it', async () => {
    await whileWorkerIsRemoved(async () => {
      await newcomer.shell(`
        systemctl stop tsflannel-join.timer
        docker rm --force newcomer-app newcomer-tsflannel
        tsflannel leave --yes
        tsflannel join @/root/token ${voter.host.address} --docker --subnet 10.5.2.0/24 --timeout 60s`);
      for (const network of NETWORKS) await serve(newcomer, network);
    });
    await timerLogs('tsfl0 has 10.5.2.0/24, which now belongs to host newcomer');
    await becomes('the response', () => request(worker, newcomer, 'app'), 'newcomer-app\n');
    expect(await request(worker, newcomer, 'tsflannel')).toBe('failed\n');

    await worker.shell(`
      systemctl stop tsflannel-join.timer tsflannel-join.service
      docker rm --force worker-tsflannel
      tsflannel docker-opts --apply`);
    await serve(worker, 'tsflannel');
    await allConnect();
  });
});
