/** The start, the reports and the teardown of an agent with `--kube-subnet-mgr`. */
import { promises as dns } from 'node:dns';
import {
  existsSync,
  lstatSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { createLauncher } from '../../../../src/agent/launcher.ts';
import { publicKeyOf } from '../../../../src/cluster/certificates/wireguard-keys.ts';
import { nodeDirectory, nodeRecordFile } from '../../../../src/cluster/state/leases/node-record.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { becomes } from '../../../support/eventually.ts';
import { serveFakeAgent } from '../../../support/fakes/fake-agent.ts';
import { freePort } from '../../../support/free-port.ts';
import { nodeObject, PREFIX } from '../../../support/kubernetes-api/nodes.ts';
import { StandInApi } from '../../../support/kubernetes-api/stand-in.ts';
import { podCidr, TestNode } from '../../../support/kubernetes-api/test-node.ts';

let api: StandInApi;
let node: TestNode;

beforeEach(async () => {
  api = new StandInApi();
  node = await TestNode.create(api);
  api.put(nodeObject('own', { podCIDRs: [podCidr(1)] }));
  api.put(node.peer('peer-2', 2));
});

const annotation = (key: string, prefix = PREFIX): string | undefined =>
  api.get('own')?.metadata.annotations?.[prefix + key];

const OWN_FILE = '/etc/cni/net.d/09-tsflannel.conflist';
const CALICO_FILE = '/etc/cni/net.d/10-calico.conflist';
const CALICO = JSON.stringify({ name: 'pods', plugins: [{ type: 'calico' }] });
const FLANNEL_FILE = '/etc/cni/net.d/10-flannel.conflist';
const CONFIG_MAP_FILE = '/etc/kube-flannel/cni-conf.json';

function writeFlannelCni(path: string, name: string, settings: object = {}): void {
  const flannel = { type: 'flannel', delegate: { hairpinMode: true, isDefaultGateway: true }, ...settings };
  node.host.system.writeFile(path, JSON.stringify({ name, plugins: [flannel, { type: 'bandwidth' }] }));
}

function installPlugins(...more: readonly string[]): void {
  for (const plugin of ['bridge', 'host-local', ...more])
    node.host.system.writeFile(`/opt/cni/bin/${plugin}`, '');
}

const keptCni = (): { plugins: { type: string }[] } => JSON.parse(readFileSync(node.path(OWN_FILE), 'utf8'));
const keptPlugins = (): string =>
  keptCni()
    .plugins.map(({ type }) => type)
    .join(' ');
const cniFiles = (): readonly string[] => readdirSync(node.path('/etc/cni/net.d'));

/** Leaves the link of version 0.7.0 as a boot does, without its target. */
function linkAsInVersion7(): void {
  symlinkSync(node.path(`${nodeDirectory(node.host.runDir)}/cni.conflist`), node.path(OWN_FILE));
}

test('status, paths and ping speak of Nodes, and a host-gw flannel is no fault', async () => {
  await node.start();
  const { host } = node;
  const status = await host.text('status');
  expect(status).toMatch(/healthy\n.*Kubernetes at https:.*\n.*own.*\nnodes +2, 0 skipped; watching/);
  expect(status).not.toMatch(/raft|expires|tsflannel why/);
  expect(await host.text('paths peer-2')).toContain("runs flannel's host-gw");
  expect(await host.json('status --wait healthy')).toMatchObject({ health: 'healthy' });
  expect(await host.error('ping peer-2')).toMatchObject({ code: 'node-runs-flannel' });
  for (const command of ['paths absent', 'ping absent', 'ping 10.244.9.9'])
    expect((await host.error(command)).fix).toContain('List the Nodes');
  await node.stop();
  expect((await host.error('status')).fix).toContain('kubectl');
});

test('the log gives the same advice as status', async () => {
  node.host.system.writeFile('/etc/resolv.conf', 'nameserver 10.244.200.53\nnameserver 10.99.0.1\n');
  await node.start();
  const warnings = () =>
    node.host.log.map((line) => JSON.parse(line)).filter(({ event }) => event === 'range-in-use');
  await becomes('the warnings', warnings, [{ fix: expect.stringContaining("a Node's podCIDR") }]);
  const { problems } = JSON.parse(await node.host.text('status --json'));
  expect(problems).toContainEqual(expect.objectContaining({ code: 'range-in-use', fix: warnings()[0].fix }));
});

test('commands that need Raft or Docker get one error', async () => {
  await node.start();
  const commands = [
    'member ls',
    'token create',
    'config get',
    'network ls',
    'port ls',
    'ps',
    'ui',
    'why peer-2',
    'why 10.244.2.5:80',
    'leave',
    'recover',
    'status --all',
    'status --wait quorum',
    'docker-opts --apply',
    'agent',
  ];
  const launcher = async () => createLauncher(node.host.system);
  for (const command of commands)
    expect(await node.host.error(command, { launcher }), command).toMatchObject({
      code: 'needs-raft-cluster',
    });
});

test('is alive without the API server, and ready only with routes and a CNI configuration', async () => {
  const port = await freePort();
  const get = (path: string): Promise<Response> => fetch(`http://127.0.0.1:${port}${path}`);
  node.gateway.setDown(true);
  const { ready } = await node.launch({ 'healthz-ip': ['127.0.0.1'], 'healthz-port': [`${port}`] });
  await node.reports({ code: 'kube-api-failed' });
  expect([(await get('/healthz')).status, (await get('/readyz')).status]).toEqual([200, 503]);
  expect((await node.host.error('status --wait ready --timeout 1ms')).text).toContain('API server');
  node.gateway.setDown(false);
  await ready;
  expect((await get('/readyz')).status).toBe(200);
  expect(readFileSync(node.path('/etc/cni/net.d/09-tsflannel.conflist'), 'utf8')).toContain(podCidr(1));
  const metrics = await (await get('/metrics')).text();
  expect(metrics).toContain('peer="peer-2"');
  expect(metrics).not.toContain('tsflannel_raft');
});

test.each([
  ['a damaged cache', () => writeFileSync(nodeRecordFile(node.host.runDir).path, '{')],
  ['another net-conf.json', () => node.configure({ Backend: { Type: 'vxlan' } })],
])('with %s and no API server, the routes stay and are not called stale', async (_, change) => {
  await node.start();
  await node.stop();
  change();
  node.gateway.setDown(true);
  await node.launch();
  await node.reports({ code: 'kube-api-failed' });
  await becomes('the status', () => node.host.status(), { lease: null });
  await becomes('the routes', () => node.host.ask('routes', {}), [{ dst: podCidr(2), state: 'installed' }]);
});

test('names missing CNI plugins, and a cni0 outside the podCIDR', async () => {
  const { system } = node.host;
  system.writeFile('/opt/cni/bin/bridge', '');
  await node.start();
  await node.reports({ code: 'cni-plugin-missing', text: /plugins host-local, portmap\./ });
  for (const plugin of ['host-local', 'portmap']) system.writeFile(`/opt/cni/bin/${plugin}`, '');
  system.kernel.addInterface('cni0', 'bridge', toIp('10.88.0.1'), 24);
  await node.reports({ code: 'bridge-on-former-subnet', severity: 'error' });
  expect(system.kernel.hasAddress(toIp('10.88.0.1'))).toBe(true);
});

test.each([
  ['its CNI configuration', () => nodeRecordFile(node.host.runDir).path],
  ['its cache', () => node.path(OWN_FILE)],
])("in a cluster with another range, a node knows cni0's former podCIDR by %s", async (_, lostFile) => {
  const { kernel } = node.host.system;
  const gateway = toIp('10.244.1.1');
  kernel.addInterface('cni0', 'bridge', gateway, 24);
  await node.start();
  await node.stop();
  expect(kernel.hasAddress(gateway)).toBe(true);

  rmSync(lostFile());
  node.configure({ Network: '10.42.0.0/16' });
  api.put(nodeObject('own', { podCIDRs: ['10.42.1.0/24'] }));
  await node.start();
  expect(kernel.hasAddress(gateway)).toBe(false);
});

test("under flannel's plugin, a former podCIDR stays on cni0, and is an error", async () => {
  const { kernel } = node.host.system;
  installPlugins('flannel');
  writeFlannelCni(FLANNEL_FILE, 'cbr0');
  kernel.addInterface('cni0', 'bridge', toIp('10.244.7.1'), 24);
  await node.start();
  await node.reports({ code: 'bridge-on-former-subnet', severity: 'error' });
  expect(kernel.hasAddress(toIp('10.244.7.1'))).toBe(true);
});

test("a former podCIDR stays on cni0 while another installer's configuration sorts first", async () => {
  const { system } = node.host;
  system.kernel.addInterface('cni0', 'bridge', toIp('10.244.7.1'), 24);
  const other = { cniVersion: '1.0.0', name: 'other', plugins: [{ type: 'bridge', bridge: 'cni0' }] };
  system.writeFile('/etc/cni/net.d/00-other.conflist', JSON.stringify(other));

  await node.start();
  await becomes('the status', () => node.host.status(), {
    problems: expect.arrayContaining([expect.objectContaining({ code: 'cni-config-shadowed' })]),
  });
  expect(system.kernel.hasAddress(toIp('10.244.7.1'))).toBe(true);
});

test("a new node takes the name and plugins of the ConfigMap's cni-conf.json, without a warning", async () => {
  writeFlannelCni(CONFIG_MAP_FILE, 'pods');
  await node.start();
  expect(keptCni()).toMatchObject({
    name: 'pods',
    plugins: [{ type: 'bridge', mtu: 1500 }, { type: 'bandwidth' }],
  });
  await node.reports();
});

test.each([FLANNEL_FILE, CONFIG_MAP_FILE])(
  "without flannel's plugin, keeps a lower MTU of %s, and names the dropped settings",
  async (path) => {
    installPlugins('bandwidth');
    writeFlannelCni(CONFIG_MAP_FILE, 'unused');
    writeFlannelCni(path, 'pods', {
      delegate: { mtu: 1300, isDefaultGateway: false },
      ipam: { routes: [{ dst: '10.96.0.0/12' }] },
    });
    await node.start();
    await node.stop();
    await node.start();
    expect(keptCni()).toMatchObject({ name: 'pods', plugins: [{ mtu: 1300 }, {}] });
    await node.reports({
      code: 'cni-settings-dropped',
      text: new RegExp(`${path}: routes, isDefaultGateway\\.`),
    });
    await node.stop();
    writeFlannelCni(path, 'pods', { delegate: { mtu: 9000 } });
    await node.start();
    expect(keptCni()).toMatchObject({ plugins: [{ mtu: 1500 }, {}] });
    await node.reports();
  },
);

test('after a boot with another podCIDR, the file has the edits of both cni-conf.json and other installers', async () => {
  const configure = (...types: readonly string[]): void =>
    node.host.system.writeFile(
      CONFIG_MAP_FILE,
      JSON.stringify({ name: 'pods', plugins: types.map((type) => ({ type })) }),
    );
  configure('flannel', 'old-mesh', 'tuning');
  await node.start();
  await node.stop();
  const edited = keptCni();
  edited.plugins[1] = { type: 'new-mesh' };
  node.host.system.writeFile(OWN_FILE, JSON.stringify(edited));
  configure('flannel', 'old-mesh', 'bandwidth');
  rmSync(node.host.runDir, { recursive: true });
  api.put(nodeObject('own', { podCIDRs: [podCidr(7)] }));
  await node.start();
  expect(keptPlugins()).toBe('bridge bandwidth new-mesh');
  expect(keptCni().plugins[0]).toMatchObject({ ipam: { ranges: [[{ subnet: podCidr(7) }]] } });
});

test.each([
  ['a comma too many', '{"name": "pods", "plugins": [{"type": "flannel"},]}', /cni-conf\.json .*JSON/],
  [
    'a quoted MTU',
    '{"name": "pods", "type": "flannel", "delegate": {"mtu": "1300"}}',
    /cni-conf\.json .*mtu/,
  ],
])('names a cni-conf.json with %s', async (_, content, text) => {
  node.host.system.writeFile(CONFIG_MAP_FILE, content);
  await node.start();
  await node.reports({ code: 'cni-conf-unusable', text });
});

test.each([
  ['flannel', () => writeFlannelCni(FLANNEL_FILE, 'pods')],
  ['Calico', () => node.host.system.writeFile(FLANNEL_FILE, CALICO)],
])("in flanneld's place, it writes no configuration while that of %s exists", async (_, install) => {
  install();
  await node.start();
  await node.reports();
  expect(cniFiles()).toEqual(['10-flannel.conflist']);
  rmSync(node.path(FLANNEL_FILE));
  await node.host.ask('resync', {});
  expect(cniFiles()).toEqual(['09-tsflannel.conflist']);
});

test("a first installation refuses a node of Calico; an upgrade replaces 0.7.0's link, and names Calico", async () => {
  const flags = { 'adopt-flannel': ['false'] };
  node.host.system.writeFile(CALICO_FILE, CALICO);
  await expect(node.start(flags)).rejects.toMatchObject({ refusal: { code: 'other-cni-on-node' } });
  expect([node.gateway.count('patch'), node.host.system.kernel.applied]).toEqual([0, []]);
  linkAsInVersion7();
  await node.start(flags);
  expect(lstatSync(node.path(OWN_FILE)).isFile()).toBe(true);
  await node.reports({ code: 'cni-plugin-displaced', text: /calico of .*10-calico/ });
});

test("with --flannel-cni, 0.7.0's configuration goes once flannel's file and plugin exist, and returns only without both", async () => {
  linkAsInVersion7();
  installPlugins('bandwidth');
  writeFlannelCni(FLANNEL_FILE, 'pods');
  await node.start({}, { keepsFlannelCni: true });
  expect(keptPlugins()).toBe('bridge bandwidth');
  installPlugins('flannel');
  await node.host.ask('resync', {});
  expect(cniFiles()).toEqual(['10-flannel.conflist']);
  rmSync(node.path(FLANNEL_FILE));
  await node.reports({ code: 'flannel-cni-missing' });
  rmSync(node.path('/opt/cni/bin/flannel'));
  await node.host.ask('resync', {});
  expect(cniFiles()).toEqual(['09-tsflannel.conflist']);
});

test("with --flannel-cni, subnet.env has flanneld's MTU, also from the cache", async () => {
  node.configure({ Backend: { Type: 'wireguard' } });
  expect((await node.start()).lease?.mtu).toBe(1500);
  await node.stop();
  node.gateway.setDown(true);
  await node.start({}, { keepsFlannelCni: true });
  expect(readFileSync(node.host.subnetFile, 'utf8')).toContain('FLANNEL_MTU=1420');
});

test('with --flannel-cni, a start that an error blocks fails, so that a rollout without a probe stops', async () => {
  api.put(nodeObject('own'));
  node.timeoutMs = 1;
  await expect(node.start({}, { keepsFlannelCni: true })).rejects.toThrow('no IPv4 podCIDR');
});

test('a Network with the Service range is refused on a new node, and reported on one that is served', async () => {
  const settings = { apiUrl: `https://localhost:${node.gateway.port}` };
  Object.assign(node.host.system.environment, { KUBERNETES_SERVICE_HOST: '10.244.96.1' });
  await expect(node.start({}, settings)).rejects.toThrow(/10.244.0.0\/16 contains .* 10.244.96.1/);
  expect([node.gateway.count('patch'), node.host.system.kernel.applied]).toEqual([0, []]);
  linkAsInVersion7();
  await node.start({}, settings);
  await node.reports({ code: 'network-too-wide' });
});

test("a Network with the address behind the API server's name is refused on a new node", async () => {
  const lookup = vi.spyOn(dns, 'lookup').mockResolvedValue([{ address: '10.244.200.1', family: 4 }] as never);
  onTestFinished(() => lookup.mockRestore());
  await expect(node.start()).rejects.toThrow("the API server's address 10.244.200.1");
});

test("a Network with all DNS servers is refused on a new node, unless flannel's rules keep them reachable", async () => {
  node.host.system.writeFile('/etc/resolv.conf', 'nameserver 10.244.200.53\nnameserver 10.244.201.53\n');
  await expect(node.start()).rejects.toThrow('the DNS server 10.244.200.53');
  expect([node.gateway.count('patch'), node.host.system.kernel.applied]).toEqual([0, []]);
  await node.start({}, { keepsFlannelRules: true });
});

test('an encrypted takeover accepts a DNS server that may be a Service within Network', async () => {
  node.configure({ Backend: { Type: 'wireguard' } });
  node.host.system.writeFile('/etc/resolv.conf', 'nameserver 10.244.96.10\n');
  Object.assign(node.host.system.environment, { KUBERNETES_SERVICE_HOST: '10.244.96.1' });
  const settings = { apiUrl: `https://localhost:${node.gateway.port}`, keepsFlannelRules: true };
  expect((await node.start({}, settings)).lease?.subnet).toBe(podCidr(1));
});

test('pods need a file that returns after a boot when the agent is ready', async () => {
  await node.start();
  const required = node.path(`${nodeDirectory(node.host.runDir)}/network-ready`);
  expect(keptCni().plugins[0]).toHaveProperty('ipam.resolvConf', required);
  await node.stop();
  for (const path of [required, node.host.runDir]) rmSync(path, { recursive: true });
  node.gateway.setDown(true);
  const { ready } = await node.launch();
  await node.reports({ code: 'kube-api-failed' });
  expect(existsSync(required)).toBe(false);
  node.gateway.setDown(false);
  await ready;
  expect(readFileSync(required, 'utf8')).toBe('');
});

test.each([
  ['without --ip-masq', true, {}, null],
  ['with --ip-masq=false', false, { 'ip-masq': ['false'] }, null],
  ["with --ip-masq=false in place of flannel's plugin", true, { 'ip-masq': ['false'] }, {}],
  ['with --ip-masq=false and "ipMasq": false', false, { 'ip-masq': ['false'] }, { ipMasq: false }],
])('%s, the masquerade of pods is %s', async (_, isOn, flags, delegate) => {
  if (delegate !== null) writeFlannelCni(CONFIG_MAP_FILE, 'pods', { delegate });
  await node.start(flags);
  expect(node.host.nftables.text('tsflannel')?.includes('masquerade')).toBe(isOn);
  expect(keptCni().plugins[0]).toMatchObject({ ipMasq: false });
});

test("a first installation also refuses a plugin whose file sorts before the agent's", async () => {
  node.host.system.writeFile('/etc/cni/net.d/05-cilium.conf', '{"name": "cilium", "type": "cilium-cni"}');
  await expect(node.start({ 'adopt-flannel': ['false'] })).rejects.toThrow('cilium-cni');
});

test("a start fails, and keeps the earlier masquerade, if flannel's chains are refused", async () => {
  await node.start();
  await node.stop();
  const { system } = node.host;
  const working = system.exec;
  system.exec = async (argv, input) =>
    input?.includes('FLANNEL-POSTRTG')
      ? { code: 1, stdout: '', stderr: 'no such target' }
      : await working(argv, input);
  node.timeoutMs = 1;
  await expect(node.start({}, { keepsFlannelCni: true, keepsFlannelRules: true })).rejects.toThrow(
    'no such target',
  );
  expect(node.host.nftables.text('tsflannel')).toContain('masquerade');
});

test.each([
  ['its interface', {}, ['192.168.7.3', '10.99.0.55']],
  ['a floating /32', { [`${PREFIX}public-ip-overwrite`]: '203.0.113.2' }, ['192.168.7.3', '10.99.0.55']],
  ['its NAT', { [`${PREFIX}public-ip-overwrite`]: '203.0.113.1' }, ['192.168.7.3']],
])(
  'a node that announces the address of %s admits only the sources that its peers can have there',
  async (_, annotations, admitted) => {
    const sources = [
      { 'source-ips': '192.168.7.3' },
      { 'source-ips': '10.244.2.77' },
      { 'source-ips': '192.168.7.4', 'behind-nat': 'true' },
      { 'source-ips': '10.99.0.55', 'behind-nat': 'true' },
    ] as const;
    for (const [index, source] of sources.entries())
      api.put(node.peer(`sender-${index}`, 3 + index, { 'backend-data': '{"LinkMTU":1500}', ...source }));
    node.host.system.kernel.addAddress('eth0', toIp('203.0.113.2'), 32);
    api.patch('own', { metadata: { annotations } });
    await node.start();
    const table = node.host.nftables.text('tsflannel');
    expect(sources.map((source) => source['source-ips']).filter((ip) => table?.includes(ip))).toEqual(
      admitted,
    );
    await becomes('the status', () => node.host.status(), { kubernetes: { skipped: 0 } });
  },
);

test('refuses a node of a Raft cluster before its service has started, and writes nothing', async () => {
  symlinkSync(node.path('/run/tsflannel/cni.conflist'), node.path('/etc/cni/net.d/10-tsflannel.conflist'));
  await expect(node.start()).rejects.toMatchObject({ refusal: { code: 'raft-on-node', exitCode: 7 } });
  expect(existsSync(nodeDirectory(node.host.runDir))).toBe(false);
  expect([node.gateway.count('patch'), node.host.system.kernel.applied]).toEqual([0, []]);
});

test('node-public-ip selects the interface, also from the cache and with another prefix', async () => {
  const settings = { annotationPrefix: 'example.com/', setsNetworkCondition: false };
  node.host.system.kernel.addInterface('eth1', null, toIp('10.98.0.11'), 24);
  api.patch('own', { metadata: { annotations: { 'example.com/node-public-ip': '10.98.0.11' } } });
  await node.start({}, settings);
  await node.stop();
  node.gateway.setDown(true);
  expect((await node.start({}, settings)).node.iface).toBe('eth1');
  expect(annotation('public-ip', 'example.com/')).toBe('10.98.0.11');
  expect(api.get('own')?.status?.conditions).toEqual([]);
});

test("keeps flannel's WireGuard key, and creates the key file on a new node", async () => {
  const path = node.path('/run/flannel/wgkey');
  node.configure({ Backend: { Type: 'wireguard' } });
  await node.start();
  expect(annotation('backend-data')).toContain(publicKeyOf(readFileSync(path, 'utf8')));
  await node.stop();
  const key = Buffer.alloc(32, 7).toString('base64');
  rmSync(path);
  writeFileSync(path, key);
  await node.start();
  await becomes(
    'the annotation',
    () => annotation('backend-data'),
    expect.stringContaining(publicKeyOf(key)),
  );
});

test('names a Node whose flanneld announces another WireGuard port', async () => {
  node.configure({ Backend: { Type: 'wireguard' } });
  const data = JSON.stringify({ PublicKey: Buffer.alloc(32, 7).toString('base64'), Port: 51_830 });
  api.put(node.peer('peer-2', 2, { 'backend-type': 'wireguard', 'backend-data': data }));
  await node.start();
  const warnings = () => node.host.log.filter((line) => line.includes('wireguard-port-ignored'));
  await becomes('the warnings', warnings, [/port 51820 .* peer-2 \(51830\)/]);
});

test.each([
  ['annotations', () => api.put(node.peer('own', 1))],
  ['device', () => node.host.system.kernel.addInterface('flannel.1', 'vxlan', toIp('10.42.0.0'), 32)],
])("without --adopt-flannel, a node with flannel's %s is left as it is", async (_, installFlannel) => {
  installFlannel();
  writeFileSync(node.host.subnetFile, 'FLANNEL_NETWORK=10.244.0.0/16\n');
  await expect(node.start({ 'adopt-flannel': ['false'] })).rejects.toMatchObject({
    refusal: { code: 'flannel-on-node' },
  });
  expect(await node.down()).toBe('removed nothing\n');
  expect([node.gateway.count('patch'), node.host.system.kernel.applied]).toEqual([0, []]);
  expect(existsSync(node.host.subnetFile)).toBe(true);
});

test('a node that flannel has encrypted is left as it is, until net-conf.json allows clear text', async () => {
  api.put(node.peer('own', 1, { 'backend-type': 'wireguard' }));
  await expect(node.start()).rejects.toMatchObject({ refusal: { code: 'encryption-would-end' } });
  expect([node.gateway.count('patch'), node.host.system.kernel.applied, cniFiles()]).toEqual([0, [], []]);
  await node.stop();
  node.configure({ AllowUnencrypted: true });
  await node.start();
  await node.stop();
  // A node that already sends clear text, as after a switch with 0.9.0, also starts after a boot.
  node.configure({});
  rmSync(node.host.runDir, { recursive: true });
  await node.start();
  await node.routesTo(2);
});

test('a node with another backend than all others is ready but degraded, until one Node has the same', async () => {
  api.put(node.peer('peer-2', 2, { 'backend-type': 'vxlan' }));
  await node.start();
  await node.reports({ code: 'backend-mismatch', fix: /"Backend": {"Type": "vxlan"}/ });
  expect(await node.host.status()).toMatchObject({ health: 'degraded' });
  api.put(node.peer('peer-3', 3));
  await node.reports({ code: 'node-skipped' });
});

test('a WireGuard MTU below 1360 reaches subnet.env, also from the cache', async () => {
  node.configure({ Backend: { Type: 'wireguard', MTU: 1280 } });
  api.put(nodeObject('peer-2'));
  await node.start({}, { keepsFlannelCni: true });
  await node.stop();
  node.gateway.setDown(true);
  expect((await node.start({}, { keepsFlannelCni: true })).lease?.mtu).toBe(1200);
});

test('a first start with a broken nft fails and changes nothing, so that a rollout stops', async () => {
  const { system } = node.host;
  const working = system.exec;
  system.exec = async (argv, input) =>
    argv[0] === 'nft' ? { code: 1, stdout: '', stderr: 'broken' } : await working(argv, input);
  await expect(node.launch()).rejects.toMatchObject({ refusal: { code: 'firewall-refused' } });
  expect([node.gateway.count('patch'), system.kernel.applied]).toEqual([0, []]);
});

test("down after a reboot removes the file that would hide flannel's CNI configuration", async () => {
  await node.start();
  await node.stop();
  rmSync(node.host.runDir, { recursive: true });
  await node.down();
  expect(readdirSync(node.path('/etc/cni/net.d'))).toEqual([]);
});

test('down refuses to stop the main process of a pod', async () => {
  await node.start();
  await node.stop();
  await serveFakeAgent(node.host.runDir, { version: async () => ({ version: '1', pid: 1 }) });
  expect(await node.host.error('down')).toMatchObject({ code: 'agent-in-pod' });
});
