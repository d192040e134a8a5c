import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import type { HostNeeds } from '../../../../src/diagnose/host/host-needs.ts';
import type { FirewallReader } from '../../../../src/diagnose/host/read-closed-ports.ts';
import { HostSettingsWatch } from '../../../../src/diagnose/host/settings-watch.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { HostFiles } from '../../../../src/linux/foreign-files.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { FileTree } from '../../../support/file-tree.ts';
import { parseRuleset } from '../../../support/samples/parse-ruleset.ts';

const needs: HostNeeds = {
  iface: 'eth0',
  devices: [],
  inbound: [
    { to: toIp('10.0.0.11'), ifaces: ['eth0'], ports: [{ protocol: 'tcp', port: 6473 }], senders: [] },
  ],
  ipv4: true,
  ipv6: false,
};

const FORWARDING = 'proc/sys/net/ipv4/ip_forward';

let tree: FileTree;
/** The output of iptables-save. */
let saved: string;
const firewall: FirewallReader = {
  readRules: async () => parseRuleset('', [saved]),
  networkInterfaces: () => ({}),
};
beforeEach(() => {
  tree = new FileTree({ [FORWARDING]: '0\n' });
  saved = '';
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
});
afterEach(() => void vi.useRealTimers());

test('host settings are checked at start and every 30 seconds, and the current findings are reported', async () => {
  const { log } = recordingLog();
  await using watch = new HostSettingsWatch({
    needs: async () => needs,
    firewall,
    log,
    files: new HostFiles(tree.root),
  });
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

test('the warning about closed ports ends a second after the rules have changed', async () => {
  const { log } = recordingLog();
  tree.write(FORWARDING, '1\n');
  saved = '*filter\n:INPUT DROP [0:0]\n:ufw-reject-input - [0:0]\n-A INPUT -j ufw-reject-input\nCOMMIT\n';
  await using watch = new HostSettingsWatch({
    needs: async () => needs,
    firewall,
    log,
    files: new HostFiles(tree.root),
  });
  watch.start();
  await vi.waitFor(() => expect(watch.problems).toMatchObject([{ code: 'host-firewall-closed' }]), 10_000);
  saved = '';
  watch.noteRuleChange();
  await vi.advanceTimersByTimeAsync(1_000);
  await vi.waitFor(() => expect(watch.problems).toEqual([]), 10_000);
});

test('the settings monitor reports nothing while the network has no requirements, and stops immediately', async () => {
  const { log } = recordingLog();
  const watch = new HostSettingsWatch({
    needs: async () => null,
    firewall,
    log,
    files: new HostFiles(tree.root),
  });
  watch.start();
  await watch.close();
  expect(watch.problems).toEqual([]);
  expect(vi.getTimerCount()).toBe(0);
});
