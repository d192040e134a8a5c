/** The matrix of a restricted network through WireGuard, on a kernel that can match frames by their bridge. */
import { afterAll, expect, test } from 'vitest';
import { passes } from '../support/eventually.ts';
import { byName, type Named, routed } from '../support/lab/cluster.ts';
import type { Lab } from '../support/lab/lab.ts';
import { LightHost } from '../support/lab/light-containers.ts';
import { allTraffic, type Peer, serve, surprises } from '../support/lab/reachability.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { CAST, ENFORCE, matrix } from '../support/samples/restricted.ts';

const hosts: LightHost[] = [];
const peers: Peer[] = [];
let host: Named<LightHost>;
let lab: Lab;

useLab(async (made) => {
  lab = made;
  const l2 = await lab.l2('x');
  for (const [place, name] of ['a', 'b', 'c'].entries())
    hosts.push(await LightHost.on(lab, await lab.host(name, { l2, address: `10.99.1.${11 + place}/24` })));
  host = byName(hosts.map((each) => [each.agent.host.name, each]));
  const { token } = await host('a').agent.init(['--iface', 'eth0', '--encryption', 'wireguard']);
  for (const name of ['b', 'c']) await host(name).agent.join(token, ['10.99.1.11'], ['--iface', 'eth0']);
  await routed(hosts.map(({ agent }) => agent));
  await host('a').agent.json(['network', 'create', 'web', '--timeout=120s']);
  for (const { name, on, labels } of CAST) {
    const container = await host(on).create(name, 'web', labels);
    await serve(container.namespace);
    host(on).start(container.entry);
    peers.push(container);
  }
  await passes('the open network works', async () =>
    expect(await surprises(matrix(peers).map((trial) => ({ ...trial, passes: true })))).toEqual([]),
  );
  await host('a').agent.json(['network', 'update', 'web', ...ENFORCE, '--timeout=120s']);
});

afterAll(async () => {
  for (const { engine } of hosts) await engine[Symbol.asyncDispose]();
});

test.each([0, 1])(
  'with br_netfilter at %i, the matrix holds, and an unknown container reaches nobody',
  async (value) => {
    for (const { agent } of hosts) await agent.host.sysctl('net.bridge.bridge-nf-call-iptables', value);
    expect(await host('a').agent.host.ip('route get 10.6.2.2')).toContain('flannel-wg');
    const unknown = await host('a').create(`unknown-${value}`, 'web', {});
    const denied = peers.flatMap((server) => allTraffic(unknown, server, false));
    expect(await surprises([...matrix(peers), ...denied])).toEqual([]);
  },
);

test('the guests of a foreign bridge keep using the same addresses', async () => {
  const { host: a } = host('a').agent;
  await a.ip('link add lxcbr0 up type bridge');
  const guest = async (name: string, address: string): Promise<Peer> => {
    const namespace = await lab.namespace(name);
    await a.ip(`link add veth-${name} up master lxcbr0 type veth peer name eth0 netns ${namespace.netns}`);
    await namespace.configure([`address add ${address}/16 dev eth0`, 'link set eth0 up']);
    await serve(namespace);
    return { name, namespace, address };
  };
  const trials = allTraffic(await guest('one', '10.6.1.5'), await guest('two', '10.6.1.4'), true);
  await passes('they reach each other', async () => expect(await surprises(trials)).toEqual([]));
});
