/** Interface names with characters that mean something to nft or iptables, on a real kernel. */
import { expect, test } from 'vitest';
import { ingressFilterTables, NFT_TABLE } from '../../../src/dataplane/firewall/rules/main/ingress-filter.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { tableText } from '../../../src/linux/firewall/nft/nft-text.ts';
import type { Host } from '../../support/lab/lab.ts';
import { firewallOn, labConfig, MEMBERS, runTool } from '../../support/lab/lab-firewall.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const engine = { version: '28.2.2', firewallBackend: 'iptables', networks: [] } as const;

let host: Host;
let peer: Host;
useLab(async (lab) => {
  const l2 = await lab.l2('x');
  host = await lab.host('a', { l2, address: '10.99.1.11/24' });
  peer = await lab.host('b', { l2, address: '10.99.1.12/24' });
  await peer.configure(['address add 10.5.2.1/32 dev lo']);
});

/** The configuration of a host that accepts its peer's subnet only from the interface `iface`. */
const configWith = (iface: string) =>
  labConfig('10.5.1.0/24', MEMBERS, { engine, peers: [{ subnet: toCidr('10.5.2.0/24'), iface, mac: null }] });

/** Renames eth0 for the time of a ping from the peer's subnet, and tells whether it was answered. */
async function isAcceptedOn(name: string): Promise<boolean> {
  const rename = async (from: string, to: string): Promise<void> => {
    await host.run(['ip', 'link', 'set', 'dev', from, 'down']);
    await host.run(['ip', 'link', 'set', 'dev', from, 'name', to, 'up']);
  };
  await rename('eth0', name);
  await host.ip('route replace 10.5.2.0/24 via 10.99.1.12');
  await peer.run(['ping', '-c1', '-w10', host.address]);
  await host.run(['nft', 'add rule ip tsflannel tsf-prerouting drop']);
  const { code } = await peer.tryRun(['ping', '-c1', '-W1', '-I', '10.5.2.1', host.address]);
  await rename(name, 'eth0');
  return code === 0;
}

test.each(['e*', 'e+', 'e\\x', "e';#{$x}", 'é'])('the rules match the interface %s', async (name) => {
  const { firewall } = firewallOn(host);
  expect([await firewall.apply(configWith(name)), await firewall.apply(configWith(name))]).toEqual([
    'updated',
    'unchanged',
  ]);
  expect(await isAcceptedOn(name)).toBe(true);
});

test('a trailing * in an interface name is not treated as a wildcard', async () => {
  await firewallOn(host).firewall.apply(configWith('e*'));
  expect(await isAcceptedOn('ex')).toBe(false);
});

test.each(['e"x', 'e\u001b[31m', 'fourteen-bytes*'])(
  'the uplink name %j is rejected with an error that names it',
  async (name) => {
    await expect(firewallOn(host).firewall.apply(configWith(name))).rejects.toMatchObject({
      refusal: { code: 'interface-name-unsupported', text: expect.stringContaining(JSON.stringify(name)) },
    });
  },
);

test('a bridge whose name nft cannot write leaves the other rules intact', async () => {
  const config = configWith('eth0');
  const families = config.families.map((family) => ({ ...family, bridge: 'b" drop #' }));
  await firewallOn(host).firewall.apply({ ...config, families });
  await runTool(
    host,
    'nft -f -',
    ingressFilterTables(4, ['b"x', 'tsfl0'])
      .map((table) => tableText(NFT_TABLE, table))
      .join(''),
  );
  expect(await runTool(host, 'nft list table ip tsflannel')).toContain(
    'oifname "tsfl0" iifname != "tsfl0" ct',
  );
});
