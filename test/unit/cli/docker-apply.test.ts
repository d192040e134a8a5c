import { mkdirSync, writeFileSync } from 'node:fs';
import type { ServerResponse } from 'node:http';
import { dirname, join } from 'node:path';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import {
  applyDropIn,
  applyNetwork,
  requireNoWaitingBip,
  requireSeparateBip,
} from '../../../src/cli/docker/docker-apply.ts';
import { BootFilters } from '../../../src/dataplane/firewall/standby/boot-filters.ts';
import { DockerUnit } from '../../../src/runtime/startup/docker-unit.ts';
import { userErrorOf } from '../../support/fakes/fake-agent.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';

const OPTIONS = { bip: '10.5.42.1/24', bip6: null, mtu: '1450', ipMasq: true };
const PLACES = { dataDir: '/var/lib/tsflannel', subnetFile: '/run/flannel/subnet.env' };
const UNIT = 'usr/lib/systemd/system/docker.service';

function unitOf(files: Readonly<Record<string, string>> = {}): DockerUnit {
  const root = temporaryDirectory();
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text);
  }
  return new DockerUnit(root);
}

async function engine() {
  const fake = await FakeEngine.start();
  onTestFinished(() => fake[Symbol.asyncDispose]());
  return { fake, environment: { DOCKER_HOST: `unix://${fake.socket}` } };
}

const noEngine = { DOCKER_HOST: 'unix:///nonexistent/docker.sock' };

const bridge = (subnet: string) => ({
  Id: 'b',
  Name: 'bridge',
  Driver: 'bridge',
  IPAM: { Config: [{ Subnet: subnet }] },
});
const changes = ({ requests }: FakeEngine) =>
  requests.filter(({ method }) => method !== 'GET').map(({ method, path }) => `${method} ${path}`);

describe('the managed Docker network', () => {
  test('is created once, and recreated for a new lease', async () => {
    const { fake, environment } = await engine();
    fake.networks = [bridge('172.17.0.0/16')];
    const unit = unitOf();
    for (const changed of [true, false])
      expect(await applyNetwork(OPTIONS, unit, environment)).toMatchObject({ applied: 'network', changed });
    expect(changes(fake)).toEqual(['POST /v1.41/networks/create']);
    const moved = { ...OPTIONS, bip: '10.5.43.1/24' };
    expect(await applyNetwork(moved, unit, environment)).toMatchObject({ changed: true });
    expect(changes(fake).slice(1)).toEqual([
      'DELETE /v1.41/networks/id-of-tsflannel',
      'POST /v1.41/networks/create',
    ]);
  });

  test.each([
    { timeoutMs: 1_000, slowMs: 20_000, expected: { applied: 'network' } },
    { timeoutMs: 1_000, slowMs: 45_000, expected: { refusal: { code: 'docker-engine' } } },
    { timeoutMs: 60_000, slowMs: 45_000, expected: { applied: 'network' } },
  ])('waits 30 s for a slow Docker, or a longer --timeout: %j', async ({ timeoutMs, slowMs, expected }) => {
    const { fake, environment } = await engine();
    const asked = new Promise<ServerResponse>((resolve) => fake.answers.set('/info', resolve));
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
    onTestFinished(() => void vi.useRealTimers());
    const result = applyNetwork(OPTIONS, unitOf(), environment, timeoutMs).catch((error) => error);
    const response = await asked;
    fake.answers.delete('/info');
    vi.advanceTimersByTime(slowMs);
    response.end('{}');
    expect(await result).toMatchObject(expected);
  });

  test('is kept while a stopped or never-started container refers to it', async () => {
    const { fake, environment } = await engine();
    await applyNetwork(OPTIONS, unitOf(), environment);
    const id = fake.networks[0]?.Id ?? '';
    fake.containers = [{ Id: '1', Names: ['/stopped'], networks: [id], running: false }];
    const moved = applyNetwork({ ...OPTIONS, bip: '10.5.43.1/24' }, unitOf(), environment);
    expect(await userErrorOf(moved)).toMatchObject({ exitCode: 7, text: expect.stringContaining('stopped') });
    expect(changes(fake)).toHaveLength(1);
  });

  test("is skipped if docker0 has the host's subnet, and refused if docker0 overlaps it", async () => {
    const { fake, environment } = await engine();
    fake.networks = [bridge('10.5.42.0/24')];
    expect(await applyNetwork(OPTIONS, unitOf(), environment)).toMatchObject({
      applied: 'docker0',
      changed: false,
    });
    fake.networks = [bridge('10.5.0.0/16')];
    expect(await userErrorOf(applyNetwork(OPTIONS, unitOf(), environment))).toMatchObject({ exitCode: 7 });
    expect(changes(fake)).toEqual([]);
  });

  test("is refused if a drop-in will give docker0 the host's subnet at Docker's next start", async () => {
    const { fake, environment } = await engine();
    const unit = unitOf({ 'etc/systemd/system/docker.service.d/tsflannel.conf': 'x' });
    expect(await userErrorOf(applyNetwork(OPTIONS, unit, environment))).toMatchObject({
      code: 'drop-in-waits',
      exitCode: 7,
    });
    expect(changes(fake)).toEqual([]);
  });

  test("is refused if the user's own --bip will take the subnet, but not for another subnet or engine", async () => {
    const withBip = (bip: string) => unitOf({ 'etc/docker/daemon.json': JSON.stringify({ bip }) });
    expect(await userErrorOf(requireNoWaitingBip(withBip('10.5.42.1/24'), OPTIONS, true))).toMatchObject({
      code: 'drop-in-waits',
      text: expect.stringContaining('/etc/docker/daemon.json assigns 10.5.42.0/24'),
    });
    await expect(requireNoWaitingBip(withBip('172.18.0.1/16'), OPTIONS, true)).resolves.toBeUndefined();
    await expect(requireNoWaitingBip(withBip('10.5.42.1/24'), OPTIONS, false)).resolves.toBeUndefined();
  });

  test("needs a running Docker, and Docker's errors are quoted", async () => {
    expect(await userErrorOf(applyNetwork(OPTIONS, unitOf(), noEngine))).toMatchObject({
      code: 'docker-engine',
      exitCode: 1,
      fix: expect.stringContaining('--format dropin'),
    });
    const { fake, environment } = await engine();
    fake.answers.set('/networks/create', (response) => {
      response.statusCode = 403;
      response.end('{"message":"Pool overlaps with other one on this address space"}');
    });
    expect(await userErrorOf(applyNetwork(OPTIONS, unitOf(), environment))).toMatchObject({
      text: expect.stringContaining('Pool overlaps'),
    });
  });

  test('is refused for an engine whose bridges are in another network namespace', async () => {
    const { fake, environment } = await engine();
    fake.networks = [{ ...bridge('172.17.0.0/16'), Scope: 'local' }];
    expect(await userErrorOf(applyNetwork(OPTIONS, unitOf(), environment))).toMatchObject({
      code: 'docker-bridges-missing',
      exitCode: 1,
    });
    expect(changes(fake)).toEqual([]);
  });

  test('is removed again if its own bridge does not appear', async () => {
    const { fake, environment } = await engine();
    fake.answers.set('/networks/create', (response) => {
      fake.networks = [{ Id: 'n', Name: 'tsflannel', Driver: 'bridge', Scope: 'local' }];
      response.end('{}');
    });
    expect(await userErrorOf(applyNetwork(OPTIONS, unitOf(), environment))).toMatchObject({
      code: 'docker-bridges-missing',
    });
    expect(changes(fake).at(-1)).toBe('DELETE /v1.41/networks/tsflannel');
  });

  test('is refused for rootless Docker, and so is the drop-in', async () => {
    const { fake, environment } = await engine();
    fake.info = { SecurityOptions: ['name=seccomp,profile=builtin', 'name=rootless'] };
    const unit = unitOf({ [UNIT]: '[Service]\nExecStart=/usr/bin/dockerd\n' });
    const refusal = { code: 'docker-rootless', exitCode: 1 };
    expect(await userErrorOf(applyNetwork(OPTIONS, unit, environment))).toMatchObject(refusal);
    expect(await userErrorOf(applyDropIn(PLACES, unit, environment, OPTIONS))).toMatchObject(refusal);
    expect([changes(fake), await unit.readDropIn()]).toEqual([[], undefined]);
  });

  test('is not created from an invalid subnet file', async () => {
    const { fake, environment } = await engine();
    for (const broken of [{ bip: '10.5.42.1' }, { mtu: 'many' }])
      expect(await userErrorOf(applyNetwork({ ...OPTIONS, ...broken }, unitOf(), environment))).toMatchObject(
        {
          code: 'invalid-subnet-file',
        },
      );
    expect(changes(fake)).toEqual([]);
  });
});

describe('the Docker drop-in', () => {
  const files = { [UNIT]: '[Service]\nExecStart=/usr/bin/dockerd -H fd://\n' };

  test('is written once, without a running Docker', async () => {
    const unit = unitOf(files);
    const apply = () => applyDropIn(PLACES, unit, noEngine, OPTIONS);
    expect(await apply()).toMatchObject({ applied: 'dropin', changed: true });
    expect(await apply()).toMatchObject({ applied: 'dropin', changed: false });
    expect(await unit.readDropIn()).toContain('ExecStart=/usr/bin/dockerd -H fd:// ');
  });

  test('names live-restore if the running Docker has it, or the daemon.json of a stopped Docker', async () => {
    const { fake, environment } = await engine();
    expect((await applyDropIn(PLACES, unitOf(files), environment, OPTIONS)).text).toMatch(
      /stops the containers\.$/,
    );
    fake.info = { LiveRestoreEnabled: true };
    const note = /restart docker"\. Docker has live-restore on.* stop all containers/;
    expect((await applyDropIn(PLACES, unitOf(files), environment, OPTIONS)).text).toMatch(note);
    const stopped = unitOf({ ...files, 'etc/docker/daemon.json': '{"live-restore": true}' });
    expect((await applyDropIn(PLACES, stopped, noEngine, OPTIONS)).text).toMatch(note);
  });

  test("advises no restart if docker0 already has this host's subnets, as after a migration", async () => {
    const { fake, environment } = await engine();
    fake.networks = [{ ...bridge('10.5.42.0/24'), Options: { 'com.docker.network.driver.mtu': '1450' } }];
    const { text } = await applyDropIn(PLACES, unitOf(files), environment, OPTIONS);
    expect(text).toContain('"systemctl daemon-reload"');
    expect(text).not.toContain('restart');
    for (const change of [{ bip6: 'fd05:0:0:2a::1/64' }, { mtu: '1400' }])
      expect(
        (await applyDropIn(PLACES, unitOf(files), environment, { ...OPTIONS, ...change })).text,
      ).toContain('restart docker');
  });

  test('is up to date if an earlier release wrote it with another opening comment', async () => {
    const unit = unitOf(files);
    await applyDropIn(PLACES, unit, noEngine, OPTIONS);
    await unit.writeDropIn(`${await unit.readDropIn()}`.replace('docs/guides/', 'docs/'));
    expect(await applyDropIn(PLACES, unit, noEngine, OPTIONS)).toMatchObject({ changed: false });
  });

  test('does not replace a file that was edited or is foreign', async () => {
    const unit = unitOf(files);
    await applyDropIn(PLACES, unit, noEngine, OPTIONS);
    for (const text of [`${await unit.readDropIn()}LimitNOFILE=9\n`, '[Service]\nLimitNOFILE=9\n']) {
      await unit.writeDropIn(text);
      expect(await userErrorOf(applyDropIn(PLACES, unit, noEngine, OPTIONS))).toMatchObject({
        code: 'drop-in-edited',
      });
      expect(await unit.readDropIn()).toBe(text);
    }
  });

  test('comes with an ingress filter if Docker allows direct routing to containers', async () => {
    const plain = unitOf(files);
    await applyDropIn(PLACES, plain, noEngine, OPTIONS);
    expect(new BootFilters(plain.root).exists('ingress')).toBe(false);
    const options = '{"firewall-backend": "nftables", "allow-direct-routing": true}';
    const told = unitOf({ ...files, 'etc/docker/daemon.json': options });
    await applyDropIn(PLACES, told, noEngine, OPTIONS);
    expect(new BootFilters(told.root).exists('ingress')).toBe(true);
  });

  test("is refused while the managed network has the host's subnet, because Docker would not start", async () => {
    const { environment } = await engine();
    await applyNetwork(OPTIONS, unitOf(), environment);
    const unit = unitOf(files);
    expect(await userErrorOf(applyDropIn(PLACES, unit, environment, OPTIONS))).toMatchObject({ exitCode: 7 });
    expect(await unit.readDropIn()).toBe(undefined);
  });

  test('is refused if Docker has no systemd unit', async () => {
    expect(await userErrorOf(applyDropIn(PLACES, unitOf(), noEngine, OPTIONS))).toMatchObject({
      code: 'no-docker-unit',
      exitCode: 1,
    });
  });
});

describe('daemon.json', () => {
  test("stops the network only with a bip that overlaps the host's subnet", async () => {
    const check = (text: string) => requireSeparateBip(unitOf({ 'etc/docker/daemon.json': text }), OPTIONS);
    await check('{"bip": "172.26.0.1/16", "mtu": 1400, "ip-masq": false}');
    await check('');
    expect(await userErrorOf(check('{"bip": "10.5.0.1/16"}'))).toMatchObject({
      code: 'daemon-json',
      exitCode: 7,
    });
  });
});
