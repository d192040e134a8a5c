/** How the agent follows Docker's networks and its firewall backend. */
import { expect, test } from 'vitest';
import { becomes } from '../../../support/eventually.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';

test("a network from before the move is an error only until Docker's options pass its traffic", async () => {
  const { vps } = await testCluster(['vps']);
  await vps.text('network create shop');
  await vps.runContainer('web', { networks: ['shop'] });
  const codes = async () => (await vps.problems()).map(({ code }) => code);

  vps.docker.info = { FirewallBackend: { Driver: 'nftables' } };
  vps.docker.emit({ Type: 'daemon', Action: 'reload', Actor: { ID: '', Attributes: {} } });
  await becomes('the problems', codes, ['network-backend-changed']);
  const [problem] = await vps.problems();
  expect(problem?.fix).toMatch(
    /compose down.* Or set .*"allow-direct-routing": true.* restart Docker.*127\.0\.0\.1/,
  );

  const table = `table ip docker-bridges {
\tchain filter-forward-in__tsfl-0123456789 {
\t\tmeta mark & 0x40000000 == 0x40000000 counter accept comment "ALLOW FW MARK"
\t\tcounter drop comment "UNPUBLISHED PORT DROP"
\t}
}
`;
  await vps.system.exec(['nft', '-f', '-'], table);
  await becomes('the problems', codes, []);
});

test("the firewall's input changes with Docker's networks, but not with a container on one network", async () => {
  const { vps } = await testCluster(['vps']);
  const { dataPlane } = vps.agent.network;
  const engine = async () => {
    await dataPlane.flush();
    return dataPlane.firewallConfig?.engine;
  };
  vps.docker.createNetwork('back', '172.20.0.0/16');
  await becomes('the networks', async () => (await engine())?.networks.map(({ name }) => name).sort(), [
    'back',
    'bridge',
  ]);
  const before = await engine();
  await vps.runContainer('web', { networks: ['back'] });
  expect(await engine()).toBe(before);
});
