/** `docker-opts` for a CNI runtime, and on a host where a bridge already has the subnet. */
import { mkdirSync, readdirSync } from 'node:fs';
import { beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { MANAGED_NETWORK_FILE } from '../../../src/runtime/networks/network-marker.ts';
import { type CliOptions, useFakeHost } from '../../support/cli-harness.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { address, link } from '../../support/samples/kernel.ts';

const { file, json, path, refusal, run, text } = useFakeHost();

const IPV4 = 'FLANNEL_SUBNET=10.2.21.1/24\n';
const IPV6 = 'FLANNEL_IPV6_SUBNET=fd00:2:0:15::1/64\n';
const MTU = 'FLANNEL_MTU=1430\n';

beforeEach(() => {
  file('subnet.env', `${IPV4}${IPV6}${MTU}FLANNEL_IPMASQ=false\n`);
});

function withInterface(name: string, ip = '10.2.21.1', kind = 'bridge'): CliOptions {
  const addresses = [address(name, ip, { prefixLength: ip.includes(':') ? 64 : 24 })];
  return { interfaces: async () => ({ links: [link(name, 7, { kind })], addresses }) };
}

describe('--format cni', () => {
  test('prints a configuration for the standard plugins, with and without --json', async () => {
    const printed = JSON.parse(await text('docker-opts --format cni'));
    expect(printed).toEqual({
      cniVersion: '0.4.0',
      name: 'tsflannel',
      plugins: [
        {
          type: 'bridge',
          bridge: 'cni0',
          isDefaultGateway: true,
          hairpinMode: true,
          ipMasq: true,
          mtu: 1430,
          ipam: {
            type: 'host-local',
            ranges: [[{ subnet: '10.2.21.0/24' }], [{ subnet: 'fd00:2:0:15::/64' }]],
          },
        },
        { type: 'portmap', capabilities: { portMappings: true } },
      ],
    });
    expect(await json('docker-opts --format cni')).toEqual(printed);
  });

  test.each([
    ['does not masquerade where the agent does', `${IPV4}FLANNEL_IPMASQ=true\n`, { ipMasq: false }],
    ['has one range without IPv6', IPV4, { ipam: { ranges: [[{ subnet: '10.2.21.0/24' }]] } }],
    ['has one range without IPv4', IPV6, { ipam: { ranges: [[{ subnet: 'fd00:2:0:15::/64' }]] } }],
  ])('%s', async (_, variables, bridge) => {
    file('subnet.env', `${MTU}${variables}`);
    expect((await json('docker-opts --format cni')).plugins[0]).toMatchObject(bridge);
  });

  test.each([
    ['--format cni --apply', 5],
    ['--format cni --cni-dir /opt/cni/config', 2],
    ['--format cni --apply --cni-dir /', 2],
    ['--format cni --apply --cni-dir /etc/%h', 2],
  ])('%s without an agent exits with %i and writes nothing', async (words, exitCode) => {
    expect(await refusal(`docker-opts ${words}`)).toMatchObject({ exitCode });
    expect(readdirSync(path())).toEqual(['subnet.env']);
  });
});

describe("where another bridge has the host's subnet", () => {
  test.each([
    ['args', 'cni0'],
    ['env', 'cni0'],
    ['json', 'tsfl0'],
    ['cni', 'docker0'],
    ['cni', 'tsfl0'],
  ])('--format %s prints the same, and warns of %s', async (format, bridge) => {
    expect(await run(`docker-opts --format ${format}`, withInterface(bridge))).toEqual({
      code: 0,
      stdout: await text(`docker-opts --format ${format}`),
      stderr: expect.stringMatching(`^Warning: .*${bridge}.* already has this host's subnet 10.2.21.0/24`),
    });
  });

  test.each([
    ['--apply', 'cni0', '10.2.21.1'],
    ['--apply', 'pods', 'fd00:2:0:15::1'],
    ['--format dropin --apply', 'cni0', '10.2.21.1'],
  ])('%s is refused because of %s with %s', async (words, bridge, ip) => {
    expect(await refusal(`docker-opts ${words}`, withInterface(bridge, ip))).toMatchObject({
      code: 'subnet-on-bridge',
      exitCode: 7,
      fix: expect.stringContaining(`"ip link delete ${bridge}"`),
    });
  });

  test("--apply names a Docker network that has it by Docker's name", async () => {
    const engine = await FakeEngine.start();
    onTestFinished(() => engine[Symbol.asyncDispose]());
    const IPAM = { Config: [{ Subnet: '10.2.21.0/24' }] };
    engine.networks = [{ Id: '0123456789abcdef', Name: 'shop', Driver: 'bridge', IPAM }];
    const options = {
      ...withInterface('br-0123456789ab'),
      environment: { DOCKER_HOST: `unix://${engine.socket}` },
    };
    expect((await refusal('docker-opts --apply', options)).fix).toContain('docker network rm shop');
  });

  test('a leftover bridge that is down gets a warning for the network, and stops the drop-in', async () => {
    await using engine = await FakeEngine.start();
    const links = [link('leftover', 7, { kind: 'bridge', up: false })];
    const options = {
      interfaces: async () => ({ links, addresses: [address('leftover', '10.2.21.1')] }),
      environment: { DOCKER_HOST: `unix://${engine.socket}` },
    };
    expect((await refusal('docker-opts --format dropin --apply', options)).code).toBe('subnet-on-bridge');
    expect(await run('docker-opts --apply', options)).toMatchObject({
      code: 0,
      stderr: expect.stringContaining('Warning: The bridge leftover is down'),
    });
    expect(engine.networks).toMatchObject([{ Name: 'tsflannel' }]);
  });

  test('--format cni warns of the network tsflannel before its bridge exists', async () => {
    mkdirSync(path('data'));
    file(`data/${MANAGED_NETWORK_FILE}`, '');
    expect((await run('docker-opts --format cni')).stderr).toContain('docker network rm tsflannel');
  });
});

test.each([
  ["the format's own bridge", 'args', withInterface('docker0')],
  ["the format's own bridge", 'cni', withInterface('cni0')],
  ["the tunnel's address", 'cni', withInterface('flannel.1', '10.2.21.0', 'vxlan')],
  ['a bridge in another range', 'args', withInterface('cni0', '10.42.0.1')],
])('%s is no reason for --format %s to warn', async (_, format, options) => {
  expect(await run(`docker-opts --format ${format}`, options)).toMatchObject({ code: 0, stderr: '' });
});

test('the options are printed even if the interfaces cannot be read', async () => {
  const interfaces = () => Promise.reject(new Error('no netlink'));
  expect(await run('docker-opts', { interfaces })).toEqual({
    code: 0,
    stdout: await text('docker-opts'),
    stderr: expect.stringContaining('Cannot check whether another bridge'),
  });
});
