/** The commands that change the network configuration and leases, and those that tell what was: what they ask and say. */
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import type { HttpServer } from '../../../src/control/http-server.ts';
import type { AgentApi, Params } from '../../../src/control/protocol.ts';
import { serveControl } from '../../../src/control/server.ts';
import { EXIT, refuse, TsflannelError } from '../../../src/errors.ts';
import { config, fakeAgent, hostB, recordingLog } from '../control/fake-agent.ts';
import { type CliOptions, type CliResult, cli, failure } from './harness.ts';

let runDir = '';
let server: HttpServer | undefined;

beforeAll(async () => {
  runDir = await mkdtemp(join(tmpdir(), 'tsf-change-'));
});
afterEach(async () => server?.close());
afterAll(() => rm(runDir, { recursive: true }));

async function agent(overrides: Partial<AgentApi> = {}): Promise<void> {
  server = await serveControl(runDir, fakeAgent(overrides), recordingLog().log);
}

function run(words: readonly string[], options: CliOptions = {}): Promise<CliResult> {
  const environment = { TSFLANNEL_SUBNET_FILE: join(runDir, 'subnet.env') };
  return cli([...words, '--run-dir', runDir, '--data-dir', runDir], { ...options, environment });
}

async function file(text: string): Promise<string> {
  const path = join(runDir, 'net.json');
  await writeFile(path, text);
  return path;
}

/** host-b answers, on 10.5.23.0/24. */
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
    ...{ subnet, node: hostB, reservation: false, lease: 'draining', keptBy: null },
  });

  test.each([
    ['member remove', ['member', 'remove', 'host-b'], 'host-b'],
    ['lease release', ['lease', 'release', '10.5.23.0/24'], 'containers on 10.5.23.0/24'],
    ['config set', ['config', 'set', 'net.json'], 'containers on 10.5.23.0/24'],
  ])('%s asks a person first, and does nothing without a yes', async (_, words, affected) => {
    let done = 0;
    const counted =
      <P, C, A>(answer: (params: P, call: C) => Promise<A>) =>
      (params: P, call: C): Promise<A> => {
        done += 1;
        return answer(params, call);
      };
    const { memberRemove, configSet } = fakeAgent();
    await agent({
      leases: draining,
      memberRemove: counted(memberRemove),
      leaseRelease: counted(leaseRelease),
      configSet: counted(configSet),
    });
    const path = await file(alloc);
    const typed = words.map((word) => (word === 'net.json' ? path : word));
    const refused = await run(typed, { isTTY: true, stdin: 'no\n' });
    expect(refused).toMatchObject({ code: 9, stdout: '', stderr: expect.stringContaining(affected) });
    expect(done).toBe(0);
    expect((await run(typed, { isTTY: true, stdin: 'yes\n' })).code).toBe(0);
    expect((await run([...typed, '--yes'], { isTTY: true, stdin: '' })).code).toBe(0);
    expect(done).toBe(2);
  });

  test('a script goes on as ever, and is told what it did', async () => {
    const cutOff = [{ subnet: '10.5.23.0/24', containers: null }];
    await agent({ leases: draining, leaseRelease });
    const json = async (words: readonly string[]) => JSON.parse((await run([...words, '--json'])).stdout);
    expect((await run(['lease', 'release', '10.5.23.0/24'])).stdout).toContain(CUT_OFF);
    expect(await json(['lease', 'release', '10.5.23.0/24'])).toMatchObject({ cutOff });
    const path = await file(alloc);
    expect((await run(['config', 'set', path])).stdout).toContain(CUT_OFF);
    expect(await json(['config', 'set', path])).toMatchObject({ cutOff });
    expect((await run(['member', 'remove', 'host-b', '--yes'])).stdout).toContain(CUT_OFF);
    expect(await json(['member', 'remove', 'host-b', '--yes'])).toMatchObject({ cutOff });
    // Its lease stays.
    expect((await run(['member', 'remove', 'host-b'])).stdout).toContain('host-b still answered');
    expect(await json(['member', 'remove', 'host-b'])).toMatchObject({ cutOff: [] });
  });

  test('of a host that does not answer nobody is asked, nor told', async () => {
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
      ['config', 'set', await file(alloc)],
    ]) {
      const { code, stdout, stderr } = await run(words, { isTTY: true, stdin: '' });
      expect([code, stderr]).toEqual([0, '']);
      expect(stdout).not.toMatch(/disconnected|still answered/);
    }
  });
});

describe('config set', () => {
  test('hands over the normalised configuration, and says what changed and who moves', async () => {
    const asked: Params<'configSet'>[] = [];
    const { configSet } = fakeAgent();
    await agent({
      configSet: async (params, call) => {
        asked.push(params);
        return await configSet(params, call);
      },
    });
    const path = await file('{"Network":"10.5.0.0/16"}');
    expect(await run(['config', 'set', path])).toMatchObject({
      code: 0,
      stdout: 'revision 2 is in force\n  Backend.Type host-gw -> vxlan\n',
    });
    const { stdout } = await run(['config', 'set', path, '--yes']);
    expect(stdout).toContain('host-b moves away from 10.5.23.0/24\n');
    expect(asked).toEqual([
      { config, yes: false },
      { config, yes: true },
    ]);
    expect(JSON.parse((await run(['config', 'set', path, '--json'])).stdout)).toMatchObject({ revision: 2 });
  });

  test('what is wrong with the file is said in the words of flannel, without an agent: 2', async () => {
    const result = await run([
      'config',
      'set',
      await file('{"Network":"10.5.0.0/16","SubnetLen":31}'),
      '--json',
    ]);
    expect(result.code).toBe(2);
    expect(failure(result)).toMatchObject({
      code: 'invalid-config',
      text: 'SubnetLen must be less than /31',
    });
    expect((await run(['config', 'set', '/nonexistent'])).code).toBe(2);
  });

  test('what only --yes does is exit 9', async () => {
    const refusal = refuse('config-moves-leases', EXIT.unsafe, 'It would move host-b.', 'Use --yes.');
    await agent({
      configSet: async () => {
        throw new TsflannelError(refusal);
      },
    });
    const result = await run(['config', 'set', await file('{"Network":"10.6.0.0/16"}')]);
    expect(result).toEqual({ code: 9, stdout: '', stderr: 'tsflannel: It would move host-b.\nUse --yes.\n' });
  });
});

test('config history shows the revision in force first, config rollback takes its number', async () => {
  await agent();
  expect((await run(['config', 'history'])).stdout).toBe(
    `REVISION  WHEN                  FROM    CHANGED
2         2026-11-23T10:00:00Z  host-b  Backend.MTU 0 -> 1400
                                        no Backend.Fallback
1         2026-11-22T10:00:00Z  -       -
`,
  );
  expect(JSON.parse((await run(['config', 'history', '--json'])).stdout)).toHaveLength(2);
  expect((await run(['config', 'rollback', '1'])).stdout).toContain('nothing to change');
});

test('lease reserve says what the host keeps until then', async () => {
  await agent();
  expect((await run(['lease', 'reserve', '10.5.42.0/24', 'host-b'])).stdout).toBe(
    '10.5.42.0/24 is reserved for host-b, which keeps 10.5.23.0/24 until it needs another lease\n',
  );
  expect((await run(['lease', 'reserve', '10.5.23.0/24', 'host-b'])).stdout).toBe(
    '10.5.23.0/24 is reserved for host-b, which holds it\n',
  );
});

test('lease release says what is gone, and what is not', async () => {
  const kept = { subnet: '10.5.23.0/24', node: hostB, reservation: true, lease: null, keptBy: hostB };
  await agent();
  expect((await run(['lease', 'release', '10.5.23.0/24'])).stdout).toBe(
    '10.5.23.0/24 is not reserved any more\n',
  );
  expect((await run(['lease', 'release', '10.5.23.0/24', '--yes'])).stdout).toBe(
    `host-b has lost 10.5.23.0/24\n${CUT_OFF}`,
  );
  await server?.close();
  await agent({ leaseRelease: async () => kept });
  expect((await run(['lease', 'release', '10.5.23.0/24'])).stdout).toContain('host-b still uses it');
});

describe('leases of before', () => {
  test('--history and --at ask for a subnet and a moment', async () => {
    const asked: Params<'leaseHistory'>[] = [];
    const { leaseHistory } = fakeAgent();
    await agent({
      leaseHistory: async (params, call) => {
        asked.push(params);
        return await leaseHistory(params, call);
      },
    });
    expect((await run(['leases', '--history', '10.5.23.0/24'])).stdout).toBe(
      `SUBNET        HOST    FROM                  UNTIL
10.5.23.0/24  host-b  2026-11-23T10:00:00Z  now
`,
    );
    await run(['leases', '--at', '2026-11-24T10:00:00Z']);
    await run(['leases', '--at', '2h', '--history', '10.5.0.0/16']);
    expect(asked.slice(0, 2)).toEqual([
      { subnet: '10.5.23.0/24', atMs: null },
      { subnet: null, atMs: Date.parse('2026-11-24T10:00:00Z') },
    ]);
    expect(asked[2]?.subnet).toBe('10.5.0.0/16');
    expect(Math.abs(Date.now() - 7_200_000 - Number(asked[2]?.atMs))).toBeLessThan(60_000);
  });

  test('nobody is an answer', async () => {
    await agent({ leaseHistory: async () => ({ data: [], staleMs: 0 }) });
    expect(await run(['leases', '--history', '10.5.99.0/24'])).toMatchObject({
      code: 0,
      stdout: 'no host held a lease\n',
    });
  });
});

test('every one shows examples', async () => {
  for (const words of [
    ['config', 'set'],
    ['config', 'rollback'],
    ['lease', 'reserve'],
    ['lease', 'release'],
    ['leases'],
  ])
    expect((await run([...words, '--help'])).stdout).toContain(`\n  tsflannel ${words.join(' ')}`);
});
