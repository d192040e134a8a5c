import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import type { HostNeeds } from '../../../../src/diagnose/host/host-settings.ts';
import { HostSettingsWatch } from '../../../../src/diagnose/host/settings-watch.ts';
import { HostFiles } from '../../../../src/linux/foreign-files.ts';
import { FileTree } from '../../../support/file-tree.ts';
import { recordingLog } from '../../agent/control/fake-agent.ts';

const needs: HostNeeds = {
  iface: 'eth0',
  devices: [],
  port: 6473,
  tunnelPort: null,
  ipv4: true,
  ipv6: false,
};

const FORWARDING = 'proc/sys/net/ipv4/ip_forward';

let tree: FileTree;
beforeEach(() => {
  tree = new FileTree({ [FORWARDING]: '0\n' });
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
});
afterEach(() => void vi.useRealTimers());

test('host settings are checked at start and every 30 seconds, and the current findings are reported', async () => {
  const { log } = recordingLog();
  await using watch = new HostSettingsWatch({ needs: () => needs, log, files: new HostFiles(tree.root) });
  const codes = (): readonly string[] => watch.problems.map(({ code }) => code);
  expect(codes()).toEqual([]);
  watch.start();
  watch.start();
  await vi.waitFor(() => expect(codes()).toEqual(['forwarding-off']), 10_000);
  tree.write(FORWARDING, '1\n');
  await vi.waitFor(() => expect(vi.getTimerCount()).toBe(1), 10_000);
  await vi.advanceTimersByTimeAsync(30_000);
  await vi.waitFor(() => expect(codes()).toEqual([]), 10_000);
});

test('the settings monitor reports nothing while the network has no requirements, and stops immediately', async () => {
  const { log } = recordingLog();
  const watch = new HostSettingsWatch({ needs: () => null, log, files: new HostFiles(tree.root) });
  watch.start();
  await watch.close();
  expect(watch.problems).toEqual([]);
  expect(vi.getTimerCount()).toBe(0);
});
