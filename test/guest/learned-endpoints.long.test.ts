/** WireGuard's endpoints in a cluster whose records show no NAT. */
import { expect, test } from 'vitest';
import { passes } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { configFile, routed } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';

let a: Agent;
let b: Agent;

useLab(async (lab) => {
  const l2 = await lab.l2('lan');
  a = new Agent(await lab.host('a', { l2, address: '192.0.2.1/24', gateway: '192.0.2.254' }));
  b = new Agent(await lab.host('b', { l2, address: '192.0.2.2/24', gateway: '192.0.2.254' }));
  const config = configFile(a.host, { Network: '10.5.0.0/16', Encryption: 'wireguard' });
  const { token } = await a.init(['--config', config]);
  await b.join(token, [a.host.address]);
  await routed([a, b]);
  await b.kill();
});

function reachesAt(endpoint: string): Promise<void> {
  return passes(`a reaches b at ${endpoint}`, async () => {
    expect((await a.status()).peers).toMatchObject([{ path: 'wireguard', wireguard: { endpoint } }]);
    expect(await a.host.run(['wg', 'show', 'flannel-wg', 'endpoints'])).toContain(endpoint);
  });
}

async function setEndpoint(endpoint: string): Promise<void> {
  const key = (await b.host.run(['wg', 'show', 'flannel-wg', 'public-key'])).trim();
  await a.host.run(['wg', 'set', 'flannel-wg', 'peer', key, 'endpoint', endpoint]);
}

test('an endpoint that is broken by hand is repaired', async () => {
  await reachesAt('192.0.2.2:51820');
  await setEndpoint('192.0.2.99:9');
  await reachesAt('192.0.2.2:51820');
});

test('a restarted agent keeps another endpoint that works', async () => {
  await b.host.run(['wg', 'set', 'flannel-wg', 'listen-port', '40000']);
  await setEndpoint('192.0.2.2:40000');
  await a.restart();
  await reachesAt('192.0.2.2:40000');
});
