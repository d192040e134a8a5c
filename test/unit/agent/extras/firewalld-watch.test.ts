/** What `status` says about firewalld's StrictForwardPorts. The rules are spelled as firewalld 2.3.1 writes them. */

import { expect, onTestFinished, test, vi } from 'vitest';
import { FirewalldWatch } from '../../../../src/agent/extras/firewalld-watch.ts';
import { serviceRejection } from '../../../../src/diagnose/host/strict-firewalld.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { RulesReader } from '../../../../src/linux/firewall/read/rules-reader.ts';
import type { Catalog } from '../../../../src/services/catalog/catalog.ts';
import { FakeNftables } from '../../../support/in-process/fake-nftables.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { catalogOf, container, SHOP, shopCluster } from '../../../support/samples/shop.ts';
import { catalogWith, clusterWith, type PortArguments } from '../../services/ports/samples.ts';

const REJECT = 'reject with icmpx admin-prohibited';
const permit = (ports: string): string => `ct original proto-dst ${ports} accept`;
const FOR_SERVICES = 'ip daddr 10.6.0.0 tcp dport 80 dnat ip to 10.6.0.0';

type Chains = Readonly<Record<string, readonly string[]>>;
const strict = (...ports: readonly string[]): Chains => ({
  filter_FORWARD_dnat: [...ports.map(permit), REJECT],
});

function withPort(...port: PortArguments): Catalog {
  return catalogWith(clusterWith(...port).log.state, []);
}

function withService({ hasClient = true, hasHostAccess = false } = {}): Catalog {
  const catalog = catalogOf(shopCluster().log.state, hasClient ? [container('client', '10.6.1.2')] : []);
  const { networks } = catalog.settings;
  const named = networks.named.map((network) => ({ ...network, hasHostAccess }));
  const api = {
    network: SHOP,
    name: 'api',
    address: toIp('10.6.0.9'),
    replicas: [],
    project: null,
    isShadowed: false,
  };
  const settings = { ...catalog.settings, balancedNetworks: [SHOP], networks: { ...networks, named } };
  return { ...catalog, settings, services: [api] };
}

function start(catalog: Catalog) {
  let chains: Chains | null = null;
  const exec = vi.fn(async () => {
    const blocks = Object.entries(chains ?? {}).map(
      ([name, rules]) => `chain ${name} {\n${rules.join('\n')}\n}`,
    );
    return { code: 0, stdout: `table inet firewalld {\n${blocks.join('\n')}\n}\n`, stderr: '' };
  });
  const rules = new FakeNftables();
  const reader = new RulesReader(exec, rules);
  const watch = new FirewalldWatch({ nodeId: node(1), reader, rules, onChange: vi.fn(), onError: vi.fn() });
  onTestFinished(() => watch[Symbol.asyncDispose]());
  watch.update(catalog);
  return {
    exec,
    async problemsWith(next: Chains | null) {
      chains = next;
      rules.load(next === null ? 'flush ruleset' : 'table inet firewalld');
      await watch.catchUp();
      return watch.problems;
    },
  };
}

test.each<[string, PortArguments, string]>([
  ['an entry', ['2222:22', [1], [2]], '2222'],
  ['a target', ['2222:22', [2], [1]], '22'],
])('%s is told to permit its own port number, and then has no problem', async (_, port, number) => {
  const { problemsWith } = start(withPort(...port));
  expect(await problemsWith(strict('443'))).toMatchObject([
    {
      code: 'firewalld-rejects-ports',
      severity: 'error',
      text: `firewalld has StrictForwardPorts=yes, and rejects forwarded connections to ${number}/tcp.`,
      fix: expect.stringContaining(
        `address=247.0.0.0 forward-port port=${number} protocol=tcp to-addr=247.0.0.0`,
      ),
    },
  ]);
  expect(await problemsWith(strict(number))).toEqual([]);
});

test('of a range, only the rejected parts are named', async () => {
  const { problemsWith } = start(withPort('5000-5010/udp', [1], [2]));
  expect(await problemsWith(strict('4000-5002', '5005'))).toMatchObject([
    { text: expect.stringContaining('to 5003-5004/udp, 5006-5010/udp.') },
  ]);
});

test('service addresses are an error without any permitted port, and a warning until one is meant for them', async () => {
  const { problemsWith } = start(withService());
  const code = 'firewalld-rejects-services';
  const fix = expect.stringContaining('address=10.6.0.0 forward-port port=PORT');
  expect(await problemsWith(strict())).toMatchObject([{ code, severity: 'error', fix }]);
  expect(await problemsWith(strict('443'))).toMatchObject([{ code, severity: 'warning' }]);
  expect(await problemsWith({ ...strict('80'), nat_PRE_public_allow: [FOR_SERVICES] })).toEqual([]);
  expect(await problemsWith(strict('1-65535'))).toEqual([]);
});

test('a host with access to a network needs a policy for its own programs', async () => {
  const { problemsWith } = start(withService({ hasClient: false, hasHostAccess: true }));
  const chains = { ...strict('80'), nat_PRE_public_allow: [FOR_SERVICES], filter_OUTPUT_dnat: [REJECT] };
  expect(await problemsWith(chains)).toMatchObject([
    { fix: expect.stringContaining('--add-ingress-zone=HOST"') },
  ]);
  const inPolicy = {
    'nat_OUT_policy_tsflannel-host_allow': [FOR_SERVICES],
    filter_OUTPUT_dnat: [permit('80'), REJECT],
  };
  expect(await problemsWith({ ...chains, ...inPolicy })).toEqual([]);
});

test.each<[string, Catalog, Chains]>([
  ['firewalld is not strict', withService(), { filter_FORWARD: ['ct status dnat accept'] }],
  ['a rule is not understood', withService(), { filter_FORWARD_dnat: ['iifname "tsfl-*" accept', REJECT] }],
  ['no container of this host is on the network', withService({ hasClient: false }), strict()],
])('there is no problem if %s', async (_, catalog, chains) => {
  expect(await start(catalog).problemsWith(chains)).toEqual([]);
});

test.each<[string, Catalog, Chains | null]>([
  ['without firewalld', withService(), null],
  ['that has no part in a forwarded port', withPort('80', [2], [3]), strict()],
])('no program is started on a host %s', async (_, catalog, chains) => {
  const { problemsWith, exec } = start(catalog);
  expect([await problemsWith(chains), exec.mock.calls]).toEqual([[], []]);
});

test.each([
  [5432, false, 'port=5432 '],
  [80, false, null],
  [80, true, '--policy=tsflannel-host'],
  [null, false, 'port=PORT '],
])('why about port %s of a service (from the host: %s) advises %s', (port, isForHost, advice) => {
  const forward = { permitted: [{ first: 80, last: 80 }], destinations: [] };
  const hooks = { forward, output: { permitted: [], destinations: [] } };
  const conclusion = serviceRejection(hooks, 'a', { range: toCidr('10.6.0.0/16') }, { port, isForHost });
  expect(conclusion?.fix ?? null).toEqual(advice && expect.stringContaining(advice));
});
