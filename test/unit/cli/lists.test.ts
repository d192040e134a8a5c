/** Lists as people type them, and the errors that name their one wrong item. */
import { describe, expect, test, vi } from 'vitest';
import type { AgentApi } from '../../../src/api/protocol.ts';
import { matchMember } from '../../../src/cluster/state/members/member-match.ts';
import { orThrow } from '../../../src/lib/errors.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { useFakeHost } from '../../support/cli-harness.ts';

const host = useFakeHost();

async function mistake(...words: string[]): Promise<string> {
  const { code, text } = await host.refusal(words);
  expect(code).toBe('usage');
  return text;
}

describe('port add', () => {
  test.each([
    [
      ['80,443', '--on', 'vps', '--to', 'a,b'],
      ['80', '443'],
      ['a', 'b'],
    ],
    [
      ['80,', '443,', '--on', 'vps,', '--to', 'a, b, '],
      ['80', '443'],
      ['a', 'b'],
    ],
    [['53,53/udp', '2222:22', '--on', 'vps', '--to', 'a'], ['53', '53/udp', '2222:22'], ['a']],
  ])('%j gives the agent one port in each item', async (words, ports, to) => {
    const portAdd = vi.fn<AgentApi['portAdd']>(async () => []);
    await host.agent({ portAdd });
    await host.json(['port', 'add', ...words]);
    expect(portAdd.mock.calls[0]?.[0]).toEqual({ ports, on: ['vps'], to });
  });

  test.each([
    [
      '0.0.0.0:80:80',
      'has an address, but a forwarded port takes all IPv4 addresses of its entry host. Write 80:80.',
    ],
    ['[::]:80:80', 'has an address'],
    ['tcp/80', 'Write 80/tcp.'],
    [':445/tcp', 'lacks a port number'],
    ['70000', 'outside 1 to 65535'],
    ['080', 'leading zero'],
    ['90-80', 'Write 80-90.'],
    ['80-90:180-190', 'only a single port'],
    ['1:2:3', 'more than one colon'],
    ['53/tcp+udp', 'two protocols'],
    ['80/sctp', 'unknown protocol'],
    ['https', 'does not have a port number'],
    ['', 'empty item'],
  ])('names the item %j of a list, and its cause', async (item, cause) => {
    const text = await mistake('port', 'add', `22,${item},443`, '--on', 'vps', '--to', 'nas');
    expect(text).toMatch(new RegExp(`^"${item.replaceAll(/[[\]+]/g, '\\$&')}" `));
    expect(text).toContain(cause);
  });

  test.each([
    ['27015,27016/udp', '27015 means TCP. /udp applies only to its own item, as in 27015/udp.'],
    ['53,53/udp', ''],
    ['80/tcp,443/udp', ''],
    ['80 443/udp', ''],
  ])('%s remarks %j', async (ports, remark) => {
    await host.agent({ portAdd: async () => [] });
    const { code, stderr } = await host.run(`port add ${ports} --on vps --to nas`);
    expect([code, stderr.trim()]).toEqual([0, remark]);
  });

  test.each([
    ['a,,b', 'the list has an empty item'],
    [',b', 'the list has an empty item'],
    ['a,b c', '"b c" is not a host'],
    [',', 'is not a list of hosts'],
  ])('rejects --to %j', async (to, cause) => {
    expect(await mistake('port', 'add', '80', '--on', 'vps', '--to', to)).toContain(cause);
  });

  test.each([
    ['ALL', true],
    ['vpz', false],
  ])('--on %s fails, with a hint at "all": %s', async (on, hasHint) => {
    await host.agent({
      async portAdd(params) {
        orThrow(matchMember([{ name: 'all', nodeId: '1' }], params.on?.[0] ?? ''));
        return [];
      },
    });
    const { code, fix } = await host.refusal(`port add 80 --on ${on} --to nas`);
    expect([code, fix.includes('"--on all"')]).toEqual(['no-such-member', hasHint]);
  });
});

test.each([
  ['10.77.0.5/24', 'Write 10.77.0.5 for one address, or 10.77.0.0/24 for the subnet.'],
  ['wiki=10.77.0.5/24:445', 'Write wiki=10.77.0.5:445 for one address, or wiki=10.77.0.0/24:445 for'],
  [':445/tcp', 'has no address'],
  ['wiki=10.0.0.5:445/tcp', 'always opens TCP and UDP. Write wiki=10.0.0.5:445.'],
  ['0.0.0.0:80:80', 'does not have a port number or a range'],
  ['10.0.0.5:', 'lacks a port number'],
  ['10.0.0.0/33', 'prefix length'],
  ['nas.lan:445', 'Host names cannot be used'],
  ['fd00::/64', 'IPv6'],
  ['[fd00::1]:25', 'IPv6'],
  ['wiki/app=10.0.0.5', 'Compose project'],
  ['none', 'must stand alone'],
])('--allow-to names the item %s of a list, and its cause', async (item, cause) => {
  const text = await mistake('network', 'update', 'shop', '--allow-to', `10.0.0.1,${item},10.0.0.2:25`);
  expect(text).toContain(`--allow-to: "${item}" `);
  expect(text).toContain(cause);
});

test.each([
  ['10.77.0.5/24', 'is an address, but the list names containers'],
  ['0.0.0.0:80:80', 'is an address'],
  ['443', 'port without a client'],
  [':445/tcp', 'port without a client'],
  ['traefik:80', 'Write PROJECT/traefik:80 for a Compose service, or /traefik:80 for a container.'],
  ['*', '*/* for all containers'],
  ['*:80', 'Write PROJECT/*:80 for one project, or */*:80 for all containers.'],
  ['a/b/c', 'is not PROJECT/SERVICE'],
  ['a/b:99999', 'outside 1 to 65535'],
  ['a/b:80/icmp', 'unknown protocol'],
])('--allow-from names the item %s of a list, and its cause', async (item, cause) => {
  const text = await mistake('network', 'update', 'shop', '--allow-from', `edge/traefik:80,${item},/backup`);
  expect(text).toContain(`--allow-from: "${item}" `);
  expect(text).toContain(cause);
});

test.each([
  ['--allow-to wiki=10.0.0.5,10.0.0.6:25,', 'opens 10.0.0.6:25 for all projects'],
  ['--allow-to 10.0.0.6:25,wiki=10.0.0.5', null],
  ['--allow-to wiki=10.0.0.5 --allow-to 10.0.0.6:25', null],
])('%s remarks: %s', async (options, remark) => {
  const shop = { id: '00000000aa', name: 'shop', subnet: toCidr('10.6.0.0/16'), internal: false };
  await host.agent({
    networkUpdate: async ({ allowTo = [] }) => ({ ...shop, hosts: [], notices: [], allowTo, changed: true }),
  });
  const { code, stderr } = await host.run(`network update shop ${options}`);
  expect([code, stderr]).toEqual([0, remark === null ? '' : expect.stringContaining(remark)]);
});
