/** The checks before a change of encryption. The simulated kernel has no WireGuard, so no change is committed. */

import { expect, test, vi } from 'vitest';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import { checkEncryptionChange, rekey } from '../../../../../src/agent/operations/cluster/encryption.ts';
import type { Replica } from '../../../../../src/cluster/replica/replica.ts';
import type { NetworkConfig } from '../../../../../src/config/network-config.ts';
import { singlePort } from '../../../../../src/config/ports.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { errorOf, errorWith } from '../../../../support/expect-errors.ts';
import { operationOn, outdated, respondWith, unreachable } from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { configOf } from '../../../../support/samples/cluster-state.ts';

const PLAIN = configOf('{"Network": "10.5.0.0/16"}');
const ENCRYPTED = configOf('{"Network": "10.5.0.0/16", "Encryption": "wireguard"}');
const OTHER_PORT = configOf(
  '{"Network": "10.5.0.0/16", "Encryption": "wireguard", "WireGuard": {"ListenPort": 51999}}',
);
const MISSED = errorWith('hosts-would-miss-change', 9, 'The agent on nas is unreachable', '--yes');

let vps: TestHost;
let nas: TestHost;
useCluster(['vps', 'nas'], (hosts) => ({ vps, nas } = hosts));

/** Checks a change on vps, which itself can have WireGuard. */
function check(from: NetworkConfig, to: NetworkConfig, yes = false): Promise<void> {
  const operation = operationOn(vps, { cluster: { respond: async () => ({ obstacle: null }) } });
  return checkEncryptionChange(operation, { ...localState(operation.replica), config: from }, to, yes);
}

test('encryption on a port in use exits 7 and names the hosts, even with --yes', async () => {
  for (const { system } of [vps, nas]) system.listening = [singlePort('udp', 51_830)];
  expect(await vps.error(`config set Encryption=wireguard WireGuard.ListenPort=51830 --yes`)).toMatchObject({
    exitCode: 7,
    text: expect.stringContaining(`UDP port 51830, which WireGuard needs, is in use on nas, vps.`),
  });
  expect(await vps.json('config get')).not.toHaveProperty('Encryption');
});

test('encryption exits 7 and names only the host that has a foreign flannel-wg', async () => {
  nas.system.kernel.addInterface('flannel-wg', 'bridge', toIp('192.168.77.1'), 24);
  const { exitCode, text } = await errorOf(check(PLAIN, ENCRYPTED, true));
  nas.system.kernel.removeInterface('flannel-wg');
  expect([exitCode, text]).toEqual([7, expect.stringContaining('flannel-wg already exists on nas,')]);
});

test('encryption needs WireGuard on every host', async () => {
  const respond = vi.fn((): object => ({ obstacle: null }));
  using _ = respondWith(nas, 'wireguard-check', respond);
  await check(PLAIN, OTHER_PORT);
  expect(respond).toHaveBeenCalledWith(expect.objectContaining({ port: 51_999 }));
  respond.mockReturnValue({ obstacle: 'no-module' });
  expect(await errorOf(check(PLAIN, ENCRYPTED))).toMatchObject({
    exitCode: 7,
    text: expect.stringContaining('nas'),
  });
});

test.each([
  ['turning encryption on', PLAIN, ENCRYPTED, 'wireguard-check', unreachable],
  ['turning it on beside an outdated host', PLAIN, ENCRYPTED, 'wireguard-check', outdated],
  ['changing its port', ENCRYPTED, OTHER_PORT, 'wireguard-check', unreachable],
  ['turning it off', ENCRYPTED, PLAIN, 'status', unreachable],
] as const)('%s needs --yes if a host would miss it', async (_, from, to, query, respond) => {
  using _response = respondWith(nas, query, respond);
  expect(await errorOf(check(from, to))).toEqual(MISSED);
  await check(from, to, true);
});

test('turning encryption off needs no --yes when all hosts respond', async () => {
  await expect(check(ENCRYPTED, PLAIN)).resolves.toBeUndefined();
});

test('a change that leaves encryption as it is needs no other host', async () => {
  using _ = respondWith(nas, 'wireguard-check', unreachable);
  await expect(check(ENCRYPTED, structuredClone(ENCRYPTED))).resolves.toBeUndefined();
});

test('rekey exits 1 without encryption, also on a learner', async () => {
  expect(await nas.error('rekey')).toEqual(
    errorWith('no-wireguard-key', 1, 'no WireGuard key', 'Encryption'),
  );
});

test('rekey publishes a new key, and needs --yes if a host would miss it', async () => {
  const { agent, replica } = operationOn(vps);
  const wireguard = agent.cluster.keys.create();
  const real = localState(replica);
  const leases = new Map(
    [...real.leases].map(([key, lease]) => [
      key,
      { ...lease, attributes: { ...lease.attributes, wireguard } },
    ]),
  );
  const lease = leases.get(vps.subnet) ?? expect.unreachable();
  const propose = vi.fn<Replica['propose']>(async () => ({
    kind: 'applied',
    index: real.index,
    result: { kind: 'attributes-updated', lease },
  }));
  const operation = operationOn(vps, { replica: { state: { ...real, leases }, propose } });
  using _ = respondWith(nas, 'status', unreachable);
  expect(await errorOf(rekey(operation, false))).toEqual(MISSED);

  const publicKey = await rekey(operation, true);
  expect(publicKey).not.toBe(wireguard.publicKey);
  const attributes = { ...lease.attributes, wireguard: { publicKey } };
  expect(propose.mock.calls).toMatchObject([
    [{ kind: 'update-attributes', nodeId: agent.cluster.nodeId, attributes }, {}],
  ]);
});
