/** When `status` has Docker's unit and daemon.json read again. */
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { DockerStartWatch } from '../../../../src/agent/extras/docker-start-watch.ts';
import type { HostNetwork } from '../../../../src/agent/network/host-network.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

test('only new, changed, removed or very recent files are read again', async () => {
  // Without timers, `recheck` waits for the read however slow the machine is.
  vi.useFakeTimers({ toFake: ['Date', 'setTimeout', 'clearTimeout'] });
  onTestFinished(() => void vi.useRealTimers());
  const root = temporaryDirectory();
  const write = (name: string, text: string): void => {
    mkdirSync(dirname(join(root, name)), { recursive: true });
    writeFileSync(join(root, name), text);
  };
  write('lib/systemd/system/docker.service', '[Service]\nExecStart=/usr/bin/dockerd\n');
  const network = { system: { root, environment: {} }, watcher: { interfaces: { addresses: [] } } };
  await using watch = new DockerStartWatch(network as unknown as HostNetwork, () => true, recordingLog().log);
  const read = async (): Promise<DockerStartWatch['next']> => {
    await watch.recheck();
    return watch.next;
  };

  expect(await read()).not.toBe(await read());
  vi.setSystemTime(Date.now() + 3_600_000);
  expect(await read()).toBe(await read());

  for (const subnet of ['10.5.1', '10.5.22']) {
    write('etc/docker/daemon.json', `{"bip": "${subnet}.1/24"}`);
    expect((await read())?.bip?.subnet).toBe(`${subnet}.0/24`);
  }
  rmSync(join(root, 'etc/docker/daemon.json'));
  expect((await read())?.bip).toBeNull();

  const dropIn = 'etc/systemd/system/docker.service.d/bip.conf';
  write(dropIn, '[Service]\nExecStart=\nExecStart=/usr/bin/dockerd --bip=10.5.3.1/24\n');
  expect((await read())?.bip?.subnet).toBe('10.5.3.0/24');
});
