import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import type { Lease } from '../../../../src/cluster/state/leases/lease.ts';
import { RELAY_PORTS, relayAddresses, usesRelays } from '../../../../src/dataplane/tunnels/relay-address.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { lease, networkConfig } from '../../../support/samples/leases.ts';

const config = networkConfig({ Type: 'wireguard' });

function host(number: number): Lease {
  return lease({ number, address: `203.0.113.${number}` }, config.Backend);
}

function seenFrom(own: Lease, peers: readonly Lease[], network = config) {
  return { index: 1, config: network, own, peers, memberIps: [] };
}

test('an endpoint names the relay by its base address and the target by its port', () => {
  const addresses = relayAddresses(seenFrom(host(2), [host(1), host(3)]));
  const endpoint = addresses.endpoint(host(1), host(3));
  expect(endpoint).toEqual({ ip: '10.5.1.0', port: 17_667 });
  expect(addresses.relayOf(endpoint)).toEqual(host(1));
  expect(addresses.relayOf({ ip: toIp('203.0.113.1'), port: 17_667 })).toBeNull();
  expect(relayAddresses(seenFrom(host(3), [])).port(host(3))).toBe(17_667);
});

test("all hosts compute the same ports, which are unique and never WireGuard's own", async () => {
  const network = networkConfig({ Type: 'wireguard', ListenPort: RELAY_PORTS.first + 1 });
  // Subnets that are 16,384 apart want the same port.
  const subnet = fc
    .tuple(fc.constantFrom(0, 64, 128, 63, 127), fc.constantFrom(0, 1, 2, 255))
    .map(([second, third]) => toCidr(`10.${second}.${third}.0/24`));
  await fc.assert(
    fc.property(fc.uniqueArray(subnet, { minLength: 1 }), (subnets) => {
      const leases = subnets.map((one) => ({ ...host(1), subnet: one }));
      const [first = [], ...others] = leases.map((own) => {
        const peers = leases.filter((one) => one !== own);
        return leases.map(relayAddresses(seenFrom(own, peers, network)).port);
      });
      for (const ports of others) expect(ports).toEqual(first);
      expect(new Set(first).size).toBe(leases.length);
      expect(first).not.toContain(RELAY_PORTS.first + 1);
      expect(Math.max(...first)).toBeLessThan(RELAY_PORTS.first + RELAY_PORTS.count);
    }),
  );
});

test('only an encrypted cluster with a translated address uses relays', () => {
  const home = { ...host(2), attributes: { ...host(2).attributes, interfaceIp: toIp('192.168.1.50') } };
  expect(usesRelays(seenFrom(host(1), [home]))).toBe(true);
  expect(usesRelays(seenFrom(host(1), [host(2)]))).toBe(false);
  expect(usesRelays(seenFrom(host(1), [home], networkConfig({ Type: 'vxlan' })))).toBe(false);
});
