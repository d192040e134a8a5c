import { expect, test } from 'vitest';
import { findIpv6Publishers, ipv6ClientNotes } from '../../../../src/diagnose/doctor/checks/ipv6-clients.ts';
import { examine } from '../../../../src/diagnose/doctor/checks.ts';
import type { HostRecord } from '../../../../src/diagnose/doctor/host-record.ts';
import { parseContainer } from '../../../../src/runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../../src/runtime/engine/engine.ts';
import { engine, healthy } from '../../../support/samples/doctor.ts';
import { withPart } from './damages.ts';

const ENDPOINTS = {
  shop: { IPAddress: '10.6.1.2' },
  local: { IPAddress: '172.18.0.2' },
  dual: { GlobalIPv6Address: 'fd00:1::2' },
  internal: { GlobalIPv6Address: 'fd00:2::2' },
};

/** A host whose container `proxy` publishes port 80. Only `shop` is a named network. */
function hostWith(addresses: readonly string[], ...names: readonly (keyof typeof ENDPOINTS)[]): HostRecord {
  const container = parseContainer({
    Id: 'aa',
    Names: ['/proxy'],
    Ports: addresses.map((IP) => ({ IP, PrivatePort: 80, PublicPort: 80, Type: 'tcp' })),
    NetworkSettings: { Networks: Object.fromEntries(names.map((name) => [name, ENDPOINTS[name]])) },
  });
  const networks = names.map(
    (name): EngineNetwork => ({
      id: name,
      name,
      driver: 'bridge',
      device: null,
      subnets: [],
      ipv6: false,
      ...(name === 'internal' && { internal: true }),
      options: {},
      labels: name === 'shop' ? { 'io.tsflannel.network': '00000000aa' } : {},
      containers: ['proxy'],
    }),
  );
  const ipv6Publishers = findIpv6Publishers([container], networks);
  return {
    ...healthy,
    engine: { value: { ...engine, networks: [...engine.networks, ...networks], ipv6Publishers } },
  };
}

function withIp6tables(host: HostRecord): HostRecord {
  const filter = { DOCKER: { policy: '-', rules: [] } };
  return withPart('firewall', { iptables: [{ family: 6, filter, raw: {}, others: [] }] }, host);
}

test.each([
  ['on all addresses', hostWith(['0.0.0.0', '::'], 'shop')],
  ['on one IPv6 address', hostWith(['2001:db8::1'], 'shop')],
  ['beside an internal IPv6 network', withIp6tables(hostWith(['::'], 'shop', 'internal'))],
  ['beside an IPv6 network, without ip6tables', hostWith(['::'], 'shop', 'dual')],
])("doctor notes that IPv6 clients get the gateway's address, and passes (%s)", (_, host) => {
  expect(examine(host).find(({ code }) => code === 'D15')).toMatchObject({
    state: 'ok',
    notes: [expect.stringMatching(/IPv6 clients .* proxy .*gateway.*docs\/guides\/proxies\.md/)],
  });
});

test.each([
  ['for IPv4 only', hostWith(['0.0.0.0'], 'shop')],
  ['on loopback', hostWith(['::1'], 'shop')],
  ['with a second network that has IPv6', withIp6tables(hostWith(['::'], 'shop', 'dual'))],
  ["on a network of Docker's own", hostWith(['::'], 'local')],
])('a port that is published %s gets no note', (_, host) => {
  expect(ipv6ClientNotes(host)).toEqual([]);
});
