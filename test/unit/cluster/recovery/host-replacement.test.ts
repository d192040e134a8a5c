import { expect, test } from 'vitest';
import { replaceHost, type Successor } from '../../../../src/cluster/recovery/host-replacement.ts';
import { cluster, node } from '../../../support/samples/cluster-state.ts';

const [OTHER, LOST, NEW] = [node(1), node(2), node(3)];
const HTTPS = { protocol: 'tcp', first: 443, last: 443, target: 443 } as const;
/** Its container publishes the port, which is a clash unless the port is forwarded to this host. */
const successor: Successor = {
  nodeId: NEW,
  name: 'host-2',
  dnsName: null,
  usesOf: (_, isTarget) => (isTarget ? null : '443/tcp by a container'),
};

test('a successor that publishes a port becomes its entry host if it also becomes its target', () => {
  const ports = [{ ...HTTPS, on: [LOST], to: [LOST] }];
  const { state, succession } = replaceHost({ ...cluster(2).state, ports }, LOST, successor);
  expect(state.ports).toEqual([{ ...HTTPS, on: [NEW], to: [NEW] }]);
  expect(succession).toEqual({ ports: ['443/tcp'], missing: [] });
});

test('a successor that publishes a port does not become the entry host for another target', () => {
  const ports = [{ ...HTTPS, on: [LOST], to: [OTHER] }];
  const { state, succession } = replaceHost({ ...cluster(2).state, ports }, LOST, successor);
  expect(state.ports).toEqual([{ ...HTTPS, on: [], to: [OTHER] }]);
  expect(succession.missing).toMatchObject([
    { command: 'tsflannel port add 443/tcp --on host-2 --to host-1' },
  ]);
});

test('a successor takes over a port of which the lost host was only the target', () => {
  const ports = [{ ...HTTPS, on: [OTHER], to: [LOST] }];
  const { state, succession } = replaceHost({ ...cluster(2).state, ports }, LOST, successor);
  expect(state.ports).toEqual([{ ...HTTPS, on: [OTHER], to: [NEW] }]);
  expect(succession.ports).toEqual(['443/tcp']);
});
