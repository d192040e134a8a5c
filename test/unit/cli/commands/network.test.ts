import { describe, expect, test, vi } from 'vitest';
import type { NetworkEntry } from '../../../../src/api/networks.ts';
import { EXIT, TsflannelError, userError } from '../../../../src/lib/errors.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { useFakeHost } from '../../../support/cli-harness.ts';

const host = useFakeHost();
const SHOP = { id: '00000000aa', name: 'shop', subnet: toCidr('10.6.0.0/16'), internal: false };

async function details({ network }: { readonly network: string }) {
  if (network === 'shop') return { ...SHOP, hosts: [], notices: [] };
  throw new TsflannelError(
    userError('no-such-network', EXIT.failed, `Network ${network} not found.`, 'List them.'),
  );
}

test('network inspect says that an internal network has no egress', async () => {
  await host.agent({
    networkInspect: async (params) => ({ ...(await details(params)), internal: true, egress: 'all' }),
  });
  expect(await host.text('network inspect shop')).toMatch(/^egress +none$/m);
});

describe('network create', () => {
  test.each([
    ['ready', true],
    ['no-docker', false],
  ] as const)('with a host that is %s, advises using the network: %s', async (state, isAdvised) => {
    const hosts = [
      { node: { id: 'a', name: 'a' }, slice: null, gateway: null, state, reason: null, containers: null },
    ];
    await host.agent({ networkCreate: async () => ({ ...SHOP, hosts, notices: [] }) });
    expect((await host.run('network create shop')).stdout.includes('Use it')).toBe(isAdvised);
  });

  test.each([
    'bridge',
    'host',
    'none',
    'default',
    'tsflannel',
    'Host',
    '',
    '.a',
    'a b',
    'a/b',
    'a'.repeat(64),
  ])('rejects the name "%s" without an agent', async (name) => {
    expect(await host.refusal(['network', 'create', name])).toMatchObject({
      code: 'invalid-network-name',
      exitCode: 2,
    });
  });

  test.each([
    '10.6.0.1/16',
    '10.6.0.0/25',
    '10.0.0.0/8',
    '10.6.0.0',
    'fd00::/20',
    '127.0.0.0/16',
    '169.254.0.0/20',
  ])('rejects --subnet %s', async (subnet) => {
    expect(await host.refusal(`network create shop --subnet ${subnet}`)).toMatchObject({
      exitCode: 2,
      text: expect.stringContaining('from /12 to /24'),
    });
  });
});

describe('restrictions', () => {
  test.each([
    [
      '--allow-from Edge/traefik,/a --allow-from ops/*:53/udp',
      { allowFrom: ['edge/traefik', '/a', 'ops/*:53/udp'] },
    ],
    ['--no-allow-from --allow-to none', { allowFrom: [], allowTo: [] }],
    ['--egress internet', { egress: 'internet' }],
  ])('%s sends only those options', async (options, expected) => {
    const networkUpdate = vi.fn(async (params) => ({ ...(await details(params)), ...params }));
    await host.agent({ networkUpdate });
    await host.text(`network update shop ${options}`);
    expect(networkUpdate.mock.calls[0]?.[0]).toEqual({ network: 'shop', ...expected });
  });

  test.each([
    '--policy=on',
    '--allow-from=traefik',
    '--allow-from=',
    '--allow-to=192.168.1.5/24',
    '--egress=none',
  ])('%s is a usage error', async (option) =>
    expect(await host.refusal(`network update shop ${option}`)).toMatchObject({ code: 'usage' }),
  );
});

test('network ls shows restrictions and removals in progress, and -q only the ids of active networks', async () => {
  const data: readonly NetworkEntry[] = [
    { ...SHOP, id: '00000000bb', name: 'old', removingOn: ['db-1'] },
    { ...SHOP, removingOn: [], policy: 'enforce', egress: 'internet' },
  ];
  await host.agent({ networkList: async () => ({ data, staleMs: 0 }) });
  expect(await host.text('network ls')).toMatch(
    /old .* removing on db-1 +unknown +unknown\n.*shop .* active +enforce +internet\n$/,
  );
  expect(await host.text('network list -q')).toBe('00000000aa\n');
});

test('network inspect prints one JSON document, also if some or all networks are missing', async () => {
  await host.agent({ networkInspect: details });
  const { code, stdout, stderr } = await host.run('network inspect blog shop --json');
  expect([code, JSON.parse(stdout), stderr]).toMatchObject([
    1,
    [SHOP],
    expect.stringContaining('blog not found'),
  ]);
  expect(await host.refusal('network inspect blog wiki')).toMatchObject({ code: 'no-such-network' });
});

test('network rm -f ignores a missing network', async () => {
  await host.agent({ networkRemove: details });
  expect(await host.run('network rm -f blog shop')).toEqual({ code: 0, stdout: 'shop\n', stderr: '' });
});

describe('--host-access', () => {
  test.each([
    ['--host-access shop', 'all'],
    ['shop --host-access=a,b', ['a', 'b']],
    ['shop --host-access=false', []],
    ['--no-host-access shop', []],
  ])('network update %s', async (words, hostAccess) => {
    const networkUpdate = vi.fn(details);
    await host.agent({ networkUpdate });
    await host.text(`network update ${words}`);
    expect(networkUpdate.mock.calls[0]?.[0]).toEqual({ network: 'shop', hostAccess });
  });

  test.each(['shop', 'shop --host-access=', 'shop --host-access=a,,b', 'shop --host-access a'])(
    'network update %s is a usage error',
    async (words) => {
      expect(await host.refusal(`network update ${words}`)).toMatchObject({ exitCode: 2 });
    },
  );
});

describe('--share-labels', () => {
  test.each([
    ['--share-labels Traefik.,caddy,traefik shop', ['traefik', 'caddy']],
    ['shop --no-share-labels', []],
  ])('network update %s', async (words, shareLabels) => {
    const networkUpdate = vi.fn(async (params: { network: string }) => ({
      ...(await details(params)),
      shareLabels,
    }));
    await host.agent({ networkUpdate });
    await host.text(`network update ${words}`);
    expect(networkUpdate.mock.calls[0]?.[0]).toEqual({ network: 'shop', shareLabels });
  });

  test.each(['', '=', ' traefik.http', ' a,,b', '=true'])(
    'the value "%s" is a usage error',
    async (value) => {
      expect(await host.refusal(`network update shop --share-labels${value}`)).toMatchObject({ exitCode: 2 });
    },
  );
});
