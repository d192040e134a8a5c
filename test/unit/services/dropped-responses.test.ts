/** test/docker/names.long.test.ts compares these findings with real lookups. */
import { describe, expect, test } from 'vitest';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { parseTables } from '../../../src/linux/firewall/iptables/iptables-text.ts';
import { parseNftRuleset } from '../../../src/linux/firewall/nft/nft-chains.ts';
import { droppedResponses, type ResponseFacts } from '../../../src/services/dns/dropped-responses.ts';
import { codeBlock } from '../../support/manual/manual.ts';

const WEB = {
  name: 'web',
  isRunning: true,
  addresses: [toIp('10.5.1.2')],
  usesDockerDns: true,
  dnsServers: [],
};
const HARDENED = ['ct state established,related accept', 'oifname "lo" accept', 'udp dport 53 accept'];
const DOCKER_28 = { forwardedFrom: toIp('10.0.0.11') };

function problemWith(output: readonly string[], more: Partial<ResponseFacts> = {}, client: object = {}) {
  const nftables = parseNftRuleset(
    `table inet mine {\nchain out {\ntype filter hook output priority 0; policy drop;\n${output.join('\n')}\n}\n}`,
  );
  return droppedResponses([{ ...WEB, ...client }], {
    rules: () => ({ iptables: [], nftables }),
    networks: [{ device: 'tsfl0', subnets: [toCidr('10.5.1.0/24')] }],
    resolvers: [toIp('192.0.2.53')],
    forwardedFrom: null,
    hasDnsOnBridges: false,
    ...more,
  });
}

test('a closed OUTPUT chain is reported with the containers, and with an accept that ends the warning', () => {
  const found = problemWith(HARDENED);
  expect(found).toMatchObject({
    code: 'names-unavailable',
    text: expect.stringMatching(/policy drop.* to web\./),
  });

  const [, accept = ''] = /"nft add rule inet mine out (.*?)"/.exec(found?.fix ?? '') ?? [];
  expect(accept).toContain('udp sport 53');
  expect(problemWith([...HARDENED, accept])).toBeNull();
});

test("for iptables, the advice is the manual's rule, once", () => {
  const tables = parseTables('*filter\n:OUTPUT DROP [0:0]\nCOMMIT\n');
  const fix = problemWith([], { rules: () => ({ iptables: [tables, tables], nftables: [] }) })?.fix;
  const rule = codeBlock('../reference/host.md', '--sport 53').trim().replace('iptables', 'iptables -w');
  expect(fix?.match(/"[^"]*"/g)).toEqual([`"${rule}"`]);
});

test.each([
  ['an accept for the bridge', 'oifname "tsfl0" accept'],
  ['an accept for the network', 'ip daddr 10.5.0.0/16 accept'],
  ['an accept for untracked packets', 'ct state untracked accept'],
  ['an accept that cannot be evaluated', 'meta skuid 0 accept'],
])('nothing is reported behind %s', (_, rule) => {
  expect(problemWith([...HARDENED, rule])).toBeNull();
});

test("accepts for new connections and for another program's mark miss the responses", () => {
  expect(problemWith(['ct state new accept', 'meta mark 0x0000ca6c accept'])).not.toBeNull();
});

test('where Docker forwards from the host, only loopback has to be open', () => {
  expect(problemWith(HARDENED, DOCKER_28)).toBeNull();
  expect(problemWith([], DOCKER_28)).not.toBeNull();
});

test.each([
  ['docker0', { usesDockerDns: false }],
  ['its own --dns', { dnsServers: ['192.0.2.54'] }],
])('a container with %s is affected with Docker 28 too', (_, client) => {
  expect(problemWith(HARDENED, DOCKER_28, client)).not.toBeNull();
});

test('a stopped container is not reported', () => {
  expect(problemWith(HARDENED, {}, { isRunning: false })).toBeNull();
});

test("with ufw, the advice names ufw's own file", () => {
  const tables = parseTables('*filter\n:OUTPUT DROP [0:0]\n:ufw-before-output - [0:0]\nCOMMIT\n');
  const found = problemWith([], { rules: () => ({ iptables: [tables], nftables: [] }) });
  expect(found?.fix).toContain('/etc/ufw/before.rules');
});

describe('a container with both families', () => {
  const closed = parseTables('*filter\n:OUTPUT DROP [0:0]\n:ufw6-before-output - [0:0]\nCOMMIT\n');
  const client = { addresses: [toIp('10.5.1.2'), toIp('fd05:0:0:1::2')], usesDockerDns: false };
  const fixWith = (dnsServers: readonly string[], closedFamilies: readonly number[]): string | undefined =>
    problemWith(
      [],
      {
        rules: (family) => ({ iptables: closedFamilies.includes(family) ? [closed] : [], nftables: [] }),
        networks: [{ device: 'docker0', subnets: [toCidr('10.5.1.0/24'), toCidr('fd05:0:0:1::/64')] }],
      },
      { ...client, dnsServers },
    )?.fix;

  test.each([
    [
      ['192.0.2.54', '2001:db8::53'],
      [4, 6],
      ['iptables', 'ip6tables'],
    ],
    [['192.0.2.54', '2001:db8::53'], [6], ['ip6tables']],
    [['2001:db8::53'], [4, 6], ['ip6tables']],
    [['2001:db8::53'], [4], undefined],
    [[], [6], undefined],
  ])('with the resolvers %j and the closed families %j needs accepts in %j', (servers, families, tools) => {
    expect(fixWith(servers, families)?.match(/(?<=")ip6?tables/g)).toEqual(tools);
  });

  test("is told ufw's file for IPv6", () => {
    expect(fixWith(['2001:db8::53'], [6])).toContain('ufw6-before-output in /etc/ufw/before6.rules');
  });
});

test('a drop after routing is left to the error for forwarded packets, so that it raises one alert', () => {
  const tables = parseTables('*mangle\n:POSTROUTING DROP [0:0]\nCOMMIT\n');
  expect(problemWith([], { rules: () => ({ iptables: [tables], nftables: [] }) })).toBeNull();
});
