/** The commands that change the network configuration and leases, or show their history, against a fake agent. */
import { describe, expect, test } from 'vitest';
import type { AgentApi } from '../../../src/api/protocol.ts';
import { EXIT } from '../../../src/lib/errors.ts';
import { useFakeHost } from '../../support/cli-harness.ts';
import { config, fakeAgent, hostB, refusing } from '../../support/fakes/fake-agent.ts';

const { agent, file, json, refusal, run, text } = useFakeHost();

/** The notice for the containers of host-b, the one peer of the fake agent. */
const CUT_OFF = 'This has disconnected containers on 10.5.23.0/24 from the containers of other hosts.\n';

describe('a command that disconnects containers of other hosts', () => {
  const alloc = '{"Network":"10.5.0.0/16","Backend":{"Type":"alloc"}}';
  const { leases, status } = fakeAgent();
  const draining = async () => {
    const { data, staleMs } = await leases({}, { signal: new AbortController().signal });
    return {
      data: data.map((one) => ({ ...one, subnet: '10.5.23.0/24', state: 'draining' as const })),
      staleMs,
    };
  };
  const leaseRelease: AgentApi['leaseRelease'] = async ({ subnet }) => ({
    subnet,
    node: hostB,
    reservation: false,
    lease: 'draining',
    keptBy: null,
  });

  test.each([
    ['member remove', ['member', 'remove', 'host-b'], 'host-b'],
    ['lease release', ['lease', 'release', '10.5.23.0/24'], 'containers on 10.5.23.0/24'],
    ['config set', ['config', 'set', 'net.json'], 'containers on 10.5.23.0/24'],
  ])('%s prompts on a terminal, and does nothing without confirmation', async (_, words, affected) => {
    const { asked } = await agent({ leases: draining, leaseRelease });
    const changes = () => (['memberRemove', 'leaseRelease', 'configSet'] as const).flatMap(asked);
    const path = file('net.json', alloc);
    const typed = words.map((word) => (word === 'net.json' ? path : word));
    const refused = await run(typed, { isTTY: true, stdin: 'no\n' });
    expect(refused).toMatchObject({ code: 9, stdout: '', stderr: expect.stringContaining(affected) });
    expect(changes()).toHaveLength(0);
    expect((await run(typed, { isTTY: true, stdin: 'yes\n' })).code).toBe(0);
    expect((await run([...typed, '--yes'], { isTTY: true, stdin: '' })).code).toBe(0);
    expect(changes()).toHaveLength(2);
  });

  test('does not prompt in a script, and reports what it has disconnected', async () => {
    const cutOff = [{ subnet: '10.5.23.0/24', containers: null }];
    await agent({ leases: draining, leaseRelease });
    expect(await text('lease release 10.5.23.0/24')).toContain(CUT_OFF);
    expect(await json('lease release 10.5.23.0/24')).toMatchObject({ cutOff });
    const path = file('net.json', alloc);
    expect(await text(['config', 'set', path])).toContain(CUT_OFF);
    expect(await json(['config', 'set', path])).toMatchObject({ cutOff });
    expect(await text('member remove host-b --yes')).toContain(CUT_OFF);
    expect(await json('member remove host-b --yes')).toMatchObject({ cutOff });
    // Without --yes the host keeps its lease.
    expect(await text('member remove host-b')).toContain('host-b was still responding');
    expect(await json('member remove host-b')).toMatchObject({ cutOff: [] });
  });

  test('neither prompts nor reports containers if the host is unreachable', async () => {
    await agent({
      status: async (params, call) => {
        const found = await status(params, call);
        return { ...found, peers: found.peers.map((peer) => ({ ...peer, path: 'down' as const })) };
      },
      leases: draining,
      leaseRelease,
    });
    for (const words of [
      ['member', 'remove', 'host-b'],
      ['lease', 'release', '10.5.23.0/24'],
      ['config', 'set', file('net.json', alloc)],
    ]) {
      const { code, stdout, stderr } = await run(words, { isTTY: true, stdin: '' });
      expect([code, stderr]).toEqual([0, '']);
      expect(stdout).not.toMatch(/disconnected|still responding/);
    }
  });
});

describe('config set', () => {
  test('sends the normalised configuration, and prints the changes and the hosts that change subnet', async () => {
    const { asked } = await agent();
    const path = file('net.json', '{"Network":"10.5.0.0/16"}');
    expect(await run(['config', 'set', path])).toMatchObject({
      code: 0,
      stdout: 'revision 2 is active\n  Backend.Type host-gw -> vxlan\n',
    });
    const { stdout } = await run(['config', 'set', path, '--yes']);
    expect(stdout).toContain('host-b moves away from 10.5.23.0/24\n');
    expect(asked('configSet')).toEqual([
      { config, yes: false },
      { config, yes: true },
    ]);
    expect(await json(['config', 'set', path])).toMatchObject({ revision: 2 });
  });

  test("exits 2 with flannel's error message for an invalid file, without needing an agent", async () => {
    const path = file('net.json', '{"Network":"10.5.0.0/16","SubnetLen":31}');
    const said = 'SubnetLen must be less than /31';
    expect(await refusal(['config', 'set', path])).toMatchObject({
      code: 'invalid-config',
      exitCode: 2,
      text: said,
    });
    expect((await run('config set /nonexistent')).code).toBe(2);
  });

  test('says that another backend leaves the network encrypted, and how to change that', async () => {
    const encrypted = { ...config, Encryption: 'wireguard' };
    const { asked } = await agent({
      configGet: async () => ({ data: { revision: 1, config: encrypted }, staleMs: 0 }),
    });
    const [, command = ''] =
      /stays encrypted.*"tsflannel (.*)"/.exec(await text('config set Backend.Type=host-gw')) ?? [];
    expect(await text(command)).not.toContain('stays encrypted');
    expect(asked('configSet')).toEqual([
      { config: expect.objectContaining({ Encryption: 'wireguard' }), yes: false, expectedRevision: 1 },
      expect.objectContaining({ config }),
    ]);
  });

  test.each([
    ['keeps', '203.0.113.10', {}],
    ['ends', '203.0.113.10', { Encryption: 'none' }],
    ['keeps', '203.0.113.10', { Backend: { Type: 'host-gw' } }],
    ['keeps', '203.0.113.10', { Backend: { Type: 'vxlan' } }],
    ['ends', '203.0.113.10', { Backend: { Type: 'vxlan' }, AllowUnencrypted: true }],
    ['ends', '203.0.113.10', { Backend: { Type: 'alloc' } }],
    ['replaces', '203.0.113.10', { Backend: { Type: 'wireguard' } }],
    ['ends', '10.0.0.11', { Backend: { Type: 'vxlan' } }],
    ['ends', '10.0.0.11', {}],
  ])('%s the encryption of a cluster at %s for a file with %j', async (outcome, publicIp, keys) => {
    const encrypted = { ...config, Encryption: 'wireguard', WireGuard: { ListenPort: 51830 } };
    const member = { id: 'a'.repeat(32), name: 'vps', publicIp, role: 'voter', leader: true } as const;
    const { asked } = await agent({
      configGet: async () => ({ data: { revision: 1, config: encrypted }, staleMs: 0 }),
      members: async () => ({ data: [{ ...member, lastContactMs: 0, matchIndex: 1 }], staleMs: 0 }),
    });
    const path = file('net.json', JSON.stringify({ Network: '10.5.0.0/16', ...keys }));
    expect((await text(['config', 'set', path])).includes('stays encrypted')).toBe(outcome === 'keeps');
    const sent = JSON.stringify(asked('configSet'));
    expect(/"Encryption":"wireguard".*51830/.test(sent)).toBe(outcome === 'keeps');
  });

  test('exits 9 for a change that needs --yes', async () => {
    await agent({
      configSet: refusing('config-moves-leases', EXIT.unsafe, 'It would move host-b.', 'Use --yes.'),
    });
    const result = await run(['config', 'set', file('net.json', '{"Network":"10.6.0.0/16"}')]);
    expect(result).toEqual({ code: 9, stdout: '', stderr: 'tsflannel: It would move host-b.\nUse --yes.\n' });
  });
});

test('config history lists the current revision first, and config rollback accepts a revision number', async () => {
  await agent();
  expect(await text('config history')).toBe(
    `REVISION  WHEN                  FROM    CHANGED
2         2026-11-23T10:00:00Z  host-b  Backend.MTU 0 -> 1400
                                        no Backend.Fallback
1         2026-11-22T10:00:00Z  -       -
`,
  );
  expect(await json('config history')).toHaveLength(2);
  expect(await text('config rollback 1')).toContain('nothing to change');
});

test('lease reserve prints which subnet the host keeps until it needs a new lease', async () => {
  await agent();
  expect(await text('lease reserve 10.5.42.0/24 host-b')).toBe(
    '10.5.42.0/24 is reserved for host-b, which keeps 10.5.23.0/24 until it needs another lease\n',
  );
  expect(await text('lease reserve 10.5.23.0/24 host-b')).toBe(
    '10.5.23.0/24 is reserved for host-b, which holds it\n',
  );
});

test('lease release prints what was released and what remains', async () => {
  const kept = { subnet: '10.5.23.0/24', node: hostB, reservation: true, lease: null, keptBy: hostB };
  const first = await agent();
  expect(await text('lease release 10.5.23.0/24')).toBe('10.5.23.0/24 is no longer reserved\n');
  expect(await text('lease release 10.5.23.0/24 --yes')).toBe(
    `host-b no longer holds 10.5.23.0/24\n${CUT_OFF}`,
  );
  await first.close();
  await agent({ leaseRelease: async () => kept });
  expect(await text('lease release 10.5.23.0/24')).toContain('host-b still uses it');
});

describe('the history of leases', () => {
  test('--history and --at query a subnet and a point in time', async () => {
    const { asked } = await agent();
    expect(await text('leases --history 10.5.23.0/24')).toBe(
      `SUBNET        HOST    FROM                  UNTIL
10.5.23.0/24  host-b  2026-11-23T10:00:00Z  now
`,
    );
    await run('leases --at 2026-11-24T10:00:00Z');
    await run('leases --at 2h --history 10.5.0.0/16');
    expect(asked('leaseHistory')).toEqual([
      { subnet: '10.5.23.0/24', atMs: null },
      { subnet: null, atMs: Date.parse('2026-11-24T10:00:00Z') },
      { subnet: '10.5.0.0/16', atMs: expect.closeTo(Date.now() - 7_200_000, -5) },
    ]);
  });

  test('an empty history is not an error', async () => {
    await agent({ leaseHistory: async () => ({ data: [], staleMs: 0 }) });
    expect(await run('leases --history 10.5.99.0/24')).toMatchObject({
      code: 0,
      stdout: 'no host held a lease\n',
    });
  });
});
