/** What `status` says about a named network after Docker has moved to its nftables backend. */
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
