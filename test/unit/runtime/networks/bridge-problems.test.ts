import { expect, test } from 'vitest';
import { problem } from '../../../../src/api/problems/catalogue.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { bridgeProblems } from '../../../../src/runtime/networks/bridge-problems.ts';
import { PODMAN } from '../../../../src/runtime/podman.ts';
import { address, link } from '../../../support/samples/kernel.ts';

const NETWORK = {
  networks: ['10.5.0.0/16', 'fd00:5::/48'].map(toCidr),
  leases: ['10.5.1.0/24', 'fd00:5:0:1::/64'].map(toCidr),
  draining: [toCidr('10.4.1.0/24')],
};

/** The codes for bridges with these addresses, on a host where Docker has a network on the bridge `apps`. */
function codesOf(bridges: Readonly<Record<string, string>>): readonly string[] {
  const entries = Object.entries(bridges);
  const interfaces = {
    links: entries.map(([name], index) => link(name, index, { kind: 'bridge', up: name !== 'down' })),
    addresses: entries.map(([name, text]) => {
      const [ip = '', length] = text.split('/');
      return address(name, ip, { prefixLength: Number(length) });
    }),
  };
  const host = { interfaces, engineNetworks: [{ device: 'apps' }] };
  return bridgeProblems(host, NETWORK, 'none').map(({ code }) => code);
}

test.each([
  ['two bridges in the IPv6 subnet', { cni0: 'fd00:5:0:1::1/64', tsfl0: 'fd00:5:0:1::1/64' }],
  ["a bridge in a part of another's range", { pods: '10.5.1.129/25', docker0: '10.5.1.1/24' }],
])('%s are a conflict', (_, bridges) => {
  expect(codesOf(bridges)).toEqual(['subnet-on-several-bridges']);
});

test.each([
  ['a bridge of any name in a draining subnet', { pods: '10.4.1.1/24' }],
  ['cni0 elsewhere in the network', { cni0: '10.5.7.1/24' }],
])('%s has a former subnet', (_, bridges) => {
  expect(codesOf(bridges)).toEqual(['bridge-on-former-subnet']);
});

test.each([
  ['bridges in separate parts of the subnet', { cni0: '10.5.1.1/25', docker0: '10.5.1.129/25' }],
  ['a second bridge that is down', { down: '10.5.1.1/24', tsfl0: '10.5.1.1/24' }],
  ['the cni0 of k3s', { cni0: '10.42.0.1/24', tsfl0: '10.5.1.1/24' }],
  ["Docker's bridges in a draining subnet", { docker0: '10.4.1.1/25', apps: '10.4.1.129/25' }],
])('nothing is reported for %s', (_, bridges) => {
  expect(codesOf(bridges)).toEqual([]);
});

test('the advice for Podman stops the agent first, which would recreate the network', () => {
  const facts = { bridges: ['cni0', 'tsfl0'], subnets: NETWORK.leases };
  expect(problem('subnet-on-several-bridges', facts, PODMAN).fix).toContain(
    '"tsflannel down" and "podman network rm tsflannel"',
  );
});

test('a leftover bridge that is down is not blamed for a draining subnet', () => {
  expect(codesOf({ down: '10.4.1.1/24' })).toEqual([]);
});
