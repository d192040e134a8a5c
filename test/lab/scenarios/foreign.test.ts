/** What another program put into the kernel is untouched: before, during and after, even with our names and addresses. */
import { describe, expect, test } from 'vitest';
import { becomes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { fourHosts, routed } from '../../support/lab/cluster.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** The peer asks for this subnet, so that foreign entries for it can be made beforehand. */
const SUBNET = '10.5.42.0/24';

describe("on a host where another program uses tsflannel's addresses and device names", () => {
  let host: Host;
  let a: Agent;
  let b: Agent;
  let before: readonly string[];
  let token: string;

  /** The foreign entries, as `ip`, `nft` and `iptables` show them. */
  const foreign = async (): Promise<readonly string[]> => {
    const route = await host.ip(`route show ${SUBNET} proto static`);
    const rule = await host.ip('rule show pref 5000');
    const neighbour = await host.ip('neighbour show 10.5.42.0 dev eth0');
    const device = await host.ip('-details link show flannel.7');
    const table = await host.run(['nft', '--stateless', 'list', 'table', 'ip', 'theirs']);
    const forward = await host.run(['iptables', '-S', 'THEIRS']);
    return [route, rule, neighbour, device, table, forward];
  };

  useLab(async (lab) => {
    const hosts = await fourHosts(lab);
    host = hosts.a;
    a = new Agent(host);
    b = new Agent(hosts.b);
    await host.configure([
      `rule add to ${SUBNET} lookup 100 pref 5000`,
      'neighbour add 10.5.42.0 lladdr 02:00:00:00:00:42 dev eth0 nud permanent',
      'link add flannel.7 type vxlan id 7 dstport 4789 dev eth0',
    ]);
    const table =
      'table ip theirs { chain c { type filter hook forward priority 5; ip daddr 10.5.42.0/24 accept; }; }';
    await host.run(['nft', table]);
    await host.run(['iptables', '-N', 'THEIRS']);
    await host.run(['iptables', '-A', 'THEIRS', '-d', SUBNET, '-j', 'ACCEPT']);
    ({ token } = await a.init());
    await host.ip(`route add ${SUBNET} via 10.99.1.13 dev eth0 proto static`);
    before = await foreign();
    await b.join(token, [host.address], ['--subnet', SUBNET]);
    await routed([b, a]);
  });

  test('the foreign route stays, and it is reported', async () => {
    await a.reports('foreign-route', { fix: /\S/ });
    await becomes('status', () => a.cli(['status']), { code: 3 });
    await a.prints(
      ['routes'],
      expect.arrayContaining([expect.objectContaining({ dst: SUBNET, state: 'foreign' })]),
    );
    expect(await foreign()).toEqual(before);
  });

  test('foreign objects are kept when the agent is killed and restarted, and when the peer leaves', async () => {
    await a.kill();
    await a.agent();
    expect(await foreign()).toEqual(before);
    await b.cli(['leave', '--yes']);
    await becomes('the leases', () => a.leases(), [{ nodeName: 'a' }]);
    await a.ask('resync', {});
    expect(await foreign()).toEqual(before);
  });

  test('foreign objects are kept when tsflannel removes its own', async () => {
    const { code } = await a.cli(['down', '--purge', '--yes']);
    expect(code).toBe(0);
    expect(await foreign()).toEqual(before);
  });
});
