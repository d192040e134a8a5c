/** What `init` and `join` inherit from flanneld, and what the dry run finds while flanneld runs. */
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { createLauncher } from '../../../../src/agent/launcher.ts';
import { dataFiles } from '../../../../src/agent/membership/data-directory.ts';
import { publicKeyOf } from '../../../../src/cluster/certificates/wireguard-keys.ts';
import { parseFlannelDump } from '../../../../src/cluster/state/leases/flannel-dump.ts';
import { orThrow } from '../../../../src/lib/errors.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { type TestCluster, useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';
import { configOf } from '../../../support/samples/cluster-state.ts';

const ADOPT = { 'adopt-flannel': ['true'] };
const CONFIG = '{"Network": "10.5.0.0/16", "Backend": {"Type": "host-gw"}}';
const WIREGUARD_KEY = Buffer.alloc(32, 7).toString('base64');

let cluster: TestCluster;
useCluster(['unrelated'], (hosts) => {
  ({ cluster } = hosts);
});

function writeFlannelFile(host: TestHost, ipMasq: boolean): void {
  writeFileSync(host.subnetFile, `FLANNEL_NETWORK=10.5.0.0/16\nFLANNEL_IPMASQ=${ipMasq}\n`);
}

function flannelHost(ipMasq: boolean): TestHost {
  const host = cluster.addHost(`host-${cluster.hosts.length}`);
  writeFlannelFile(host, ipMasq);
  return host;
}

function masquerades(host: TestHost): boolean {
  return readFileSync(host.subnetFile, 'utf8').includes('FLANNEL_IPMASQ=true');
}

function preview(host: TestHost, config: string, ...options: readonly string[]): Promise<string> {
  host.system.writeFile('/proc/77/comm', 'flanneld\n');
  host.system.writeFile('dump', `/n/config\n${config}\n`);
  const words = ['init', '--import-flannel', join(host.system.root, 'dump'), '--dry-run', ...options];
  return host.text(words, { launcher: async () => createLauncher(host.system) });
}

test("init and join keep flanneld's masquerade, and init's join command adopts flannel", async () => {
  const first = flannelHost(true);
  const second = flannelHost(true);
  // The dump shows that this key is left over from an earlier backend.
  second.system.writeFile('/run/flannel/wgkey', WIREGUARD_KEY);
  const dump = parseFlannelDump(
    `/n/config\n${CONFIG}\n/n/subnets/10.5.7.0-24\n{"PublicIP": "${second.address}"}\n`,
  );
  if (!dump.ok) throw new Error(dump.refusal.text);
  const { token, joinCommand } = await first.init(configOf(CONFIG), {
    flags: ADOPT,
    flannelHosts: dump.hosts,
  });
  expect(joinCommand).toMatch(/ --adopt-flannel$/);
  await second.join(token, first, { flags: ADOPT });
  await second.stop();
  await second.start({ 'adopt-flannel': ['false'] });
  expect([first, second].map(masquerades)).toEqual([true, true]);
});

test.each([
  ['with --ip-masq=false', { ...ADOPT, 'ip-masq': ['false'] }],
  ['without --adopt-flannel', {}],
])('%s, the masquerade is not inherited', async (_, flags) => {
  const host = flannelHost(true);
  await host.init(configOf(CONFIG), { flags });
  expect(masquerades(host)).toBe(false);
});

test('a host that was taken over without a masquerade gets none at a later start', async () => {
  const host = flannelHost(false);
  await host.init(configOf(CONFIG), { flags: ADOPT });
  await host.stop();
  writeFlannelFile(host, true);
  await host.start(ADOPT);
  expect(masquerades(host)).toBe(false);
});

test("without subnet.env, flanneld's rules show its masquerade", async () => {
  const host = cluster.addHost('without-file');
  expect(await preview(host, CONFIG)).toContain('--ip-masq is unknown');
  host.system.iptables[4].restore(
    '*nat\n:FLANNEL-POSTRTG - [0:0]\n-A FLANNEL-POSTRTG -s 10.5.0.0/16 -j MASQUERADE\nCOMMIT\n',
  );
  expect(await preview(host, CONFIG)).toContain('(--ip-masq), like flanneld');
});

test('init warns if flanneld has left neither its file nor its rules', async () => {
  const host = cluster.addHost('without-traces');
  const warnings: string[] = [];
  await host.init(configOf(CONFIG), { flags: ADOPT, showWarning: (text) => warnings.push(text) });
  expect(warnings).toEqual([expect.stringContaining('TSFLANNEL_IP_MASQ=true')]);
});

test('the dry run succeeds while flanneld runs, and names the traffic that would stop', async () => {
  const host = flannelHost(true);
  expect(await preview(host, CONFIG)).toMatch(/AllowedSources.*"--allowed-sources .*Stop flanneld/s);
  expect(
    await preview(host, CONFIG, '--allowed-sources=192.0.2.7,198.51.100.0/24', '--ip-masq=false'),
  ).toMatch(/192\.0\.2\.7\/32,\s198\.51\.100\.0\/24.*ends flanneld's masquerade/s);
});

test("--backend ends a dump's encryption only with --encryption none", async () => {
  const host = flannelHost(true);
  const encrypted = CONFIG.replace('host-gw', 'wireguard');
  await expect(preview(host, encrypted, '--backend=vxlan')).rejects.toThrow('would end the encryption');
  expect(await preview(host, encrypted, '--backend=vxlan', '--encryption=none')).toContain('Stop flanneld');
});

test("the advice for ending a dump's encryption works on a host with flannel's key", async () => {
  const [running, stopped] = [flannelHost(true), flannelHost(true)];
  for (const { system } of [running, stopped]) system.writeFile('/run/flannel/wgkey', WIREGUARD_KEY);
  const encrypted = CONFIG.replace('host-gw', 'wireguard');
  await expect(preview(running, encrypted, '--backend=vxlan')).rejects.toThrow('config set Encryption=none');
  await expect(preview(running, encrypted, '--backend=vxlan', '--encryption=none')).rejects.toThrow('exit 7');
  stopped.system.kernel.hasWireguard = true;
  await stopped.init(configOf(encrypted), { flags: ADOPT });
  await stopped.text('config set Encryption=none');
  expect(await stopped.text('config get')).not.toContain('"Encryption"');
});

test("a host with flannel's WireGuard key enters an unencrypted network only if that is allowed", async () => {
  const [first, second] = [flannelHost(true), flannelHost(true)];
  const refusal = { refusal: { code: 'encryption-would-end', exitCode: 7 } };
  for (const { system } of [first, second]) system.writeFile('/run/flannel/wgkey', WIREGUARD_KEY);
  await expect(first.init(configOf(CONFIG), { flags: ADOPT })).rejects.toMatchObject(refusal);
  expect(first.system.kernel.applied).toEqual([]);
  // Without --adopt-flannel, the key may be that of a flannel that keeps running.
  const { token } = await first.init(configOf(CONFIG));
  await expect(second.join(token, first, { flags: ADOPT })).rejects.toMatchObject(refusal);
  expect(second.system.kernel.applied).toEqual([]);
  await first.text('config set AllowUnencrypted=true');
  await second.join(token, first, { flags: ADOPT });
  expect(masquerades(second)).toBe(true);
});

test("an empty WIREGUARD_KEY_FILE stands for flannel's default path", async () => {
  const host = flannelHost(true);
  host.system.kernel.hasWireguard = true;
  host.system.environment['WIREGUARD_KEY_FILE'] = '';
  host.system.writeFile('/run/flannel/wgkey', WIREGUARD_KEY);
  const config = CONFIG.replace('host-gw', 'wireguard');
  const lease = (subnet: string, address: string, key: string): string =>
    `/n/subnets/${subnet}-24\n${JSON.stringify({ PublicIP: address, BackendType: 'wireguard', BackendData: { PublicKey: key } })}\n`;
  const own = lease('10.5.7.0', host.address, publicKeyOf(WIREGUARD_KEY));
  const other = lease('10.5.8.0', '192.0.2.8', Buffer.alloc(32, 8).toString('base64'));
  const { hosts } = orThrow(parseFlannelDump(`/n/config\n${config}\n${own}${other}`));

  await host.init(configOf(config), { flags: ADOPT, flannelHosts: hosts });
  expect(readFileSync(dataFiles(host.dataDir).flannelKey, 'utf8')).toBe(`${WIREGUARD_KEY}\n`);
});

test("flannel's IPsec policies stop a switch to an unencrypted network, and those of a VPN do not", async () => {
  const host = flannelHost(true);
  const flannels = { src: toCidr('10.5.7.0/24'), dst: toCidr('10.5.2.0/24'), requestId: 11 };
  host.system.readIpsecPolicies = async () => [flannels];
  await expect(host.init(configOf(CONFIG), { flags: ADOPT })).rejects.toMatchObject({
    refusal: { code: 'encryption-would-end', text: expect.stringContaining('IPsec') },
  });
  expect(host.system.kernel.applied).toEqual([]);
  host.system.readIpsecPolicies = () => Promise.reject(new Error('denied'));
  await expect(host.init(configOf(CONFIG), { flags: ADOPT })).rejects.toMatchObject({
    refusal: { code: 'encryption-would-end', text: expect.stringContaining('Cannot read') },
  });
  host.system.readIpsecPolicies = async () => [
    { ...flannels, requestId: 1 },
    { ...flannels, src: toCidr('192.168.0.0/24') },
    { ...flannels, dst: toCidr('10.0.0.0/8') },
  ];
  await host.init(configOf(CONFIG), { flags: ADOPT });
});

test('the dry run accepts the WireGuard device of a running flanneld', async () => {
  const host = flannelHost(true);
  host.system.kernel.addInterface('flannel-wg', 'wireguard', toIp('10.5.7.0'), 32);
  expect(await preview(host, CONFIG.replace('host-gw', 'wireguard'))).toContain('Stop flanneld');
});
