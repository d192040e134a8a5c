/** The spellings that Docker accepts for a container's ports, labels and network mode. */
import { expect, test } from 'vitest';
import { parseContainer, parseInspection } from '../../../../src/runtime/containers/containers.ts';
import { EXPOSED_PORTS_MAX } from '../../../../src/runtime/containers/exposed-ports.ts';
import { resolveNetworkOwners } from '../../../../src/runtime/containers/network-owners.ts';

function exposed(ports: readonly string[]): readonly string[] | undefined {
  const ExposedPorts = Object.fromEntries(ports.map((port) => [port, {}]));
  return parseInspection(parseContainer({ Id: 'a' }), { Config: { ExposedPorts } }).details?.exposedPorts;
}

test.each([
  [['80', '80/tcp', '080/TCP', '80/'], '80/tcp'],
  [['8001-8002', '8000-8001/tcp'], '8000/tcp 8001/tcp 8002/tcp'],
  [['1000/sctp', '53/UDP', '53', '9'], '9/tcp 53/tcp 53/udp 1000/sctp'],
  [['', 'http', '0', '65536', '90-70', '81/icmp', '8080:80', '-1', '80'], '80/tcp'],
])('the exposed ports %j are read as %s', (ports, expected) => {
  expect(exposed(ports)?.join(' ')).toBe(expected);
});

test('a container with too many exposed ports keeps the lowest', () => {
  const ranges = Array.from({ length: 5_000 }, (_, place) => `${place + 100}-65535`);
  const ports = exposed([...ranges, '53/udp']);
  expect(ports).toHaveLength(EXPOSED_PORTS_MAX);
  expect(ports?.slice(0, 2)).toEqual(['53/udp', '100/tcp']);
});

test('the list keeps a bounded number of label prefixes, and no foreign values', () => {
  const numbered = Array.from({ length: 100 }, (_, place) => `other${place}`);
  const keys = ['Traefik.enable', 'traefik.port', '', '.a', 'x'.repeat(500), 'caddy', ...numbered];
  const container = parseContainer({
    Id: 'a',
    Labels: Object.fromEntries(keys.map((key) => [key, 'secret'])),
  });
  expect(container.labelPrefixes).toEqual(['traefik', 'caddy', ...numbered.slice(0, 62)]);
  expect(JSON.stringify(container)).not.toContain('secret');
});

test.each([
  ['an id', 'abc1', 'abc1'],
  ['a name', 'vpn', 'abc1'],
  ['a name with a slash', '/vpn', 'abc1'],
  ['the start of an id', 'abc', 'abc1'],
  ['another sidecar', 'sidecar', 'abc1'],
  ['the start of two ids', 'ab', 'ab'],
  ['a removed container', 'gone', 'gone'],
  ['a cycle', 'app', 'app'],
])('a network owner given as %s (%s) resolves to %s', (_, reference, expected) => {
  const listed = [
    { Id: 'f', Names: ['/app'], HostConfig: { NetworkMode: `container:${reference}` } },
    { Id: 'abd2', Names: ['/sidecar'], HostConfig: { NetworkMode: 'container:vpn' } },
    { Id: 'abc1', Names: ['/vpn'] },
  ];
  expect(resolveNetworkOwners(listed.map(parseContainer))[0]?.networkOwner).toBe(expected);
});
