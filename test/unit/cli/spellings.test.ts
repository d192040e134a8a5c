/** The spellings that users know from Docker, ping and git. */
import { expect, test } from 'vitest';
import { useFakeHost } from '../../support/cli-harness.ts';

const host = useFakeHost();

test.each([
  ['member ls', 'members'],
  ['member rm host-b -y', 'member remove host-b --yes'],
  ['lease ls', 'leases'],
  ['lease rm 10.5.23.0/24 -y', 'lease release 10.5.23.0/24 --yes'],
  ['token ls', 'token list'],
  ['token rm abc', 'token revoke abc'],
  ['service ls', 'service list'],
  ['ping -c 1 -s 100 host-b', 'ping --count 1 --size 100 host-b'],
  ['ps -a', 'ps'],
])('"%s" is "%s"', async (short, long) => {
  await host.agent();
  expect(await host.run(short)).toEqual({ ...(await host.run(long)), code: 0 });
});

test('config get KEY prints one value, also a default that the configuration leaves out', async () => {
  const config = { Backend: { Type: 'vxlan' }, Names: false };
  await host.agent({ configGet: async () => ({ data: { revision: 1, config }, staleMs: 0 }) });
  expect(await host.text('config get backend.type')).toBe('vxlan\n');
  expect(await host.text('config get Names')).toBe('false\n');
  expect(await host.text('config get cross-project-names')).toBe('true\n');
  expect(await host.json('config get WireGuard.MTU')).toBeNull();
});
