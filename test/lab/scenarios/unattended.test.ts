/** Set-up as cloud-init and Ansible do it: credentials first, hosts in any order, and every command more than once. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import type { Changed } from '../../../src/api/changed.ts';
import { readOnce } from '../../support/eventually.ts';
import { Agent, type InitResult } from '../../support/lab/agent.ts';
import { Lab } from '../../support/lab/lab.ts';

async function twoHosts(lab: Lab): Promise<{ a: Agent; b: Agent; file: string; token: string }> {
  const l2 = await lab.l2('lan');
  const a = new Agent(await lab.host('a', { l2, address: '10.99.1.11/24', gateway: '10.99.1.1' }));
  const b = new Agent(await lab.host('b', { l2, address: '10.99.1.12/24', gateway: '10.99.1.1' }));
  const file = join(a.host.directory, 'credentials');
  const { token } = await a.json<{ token: string }>(['token', 'generate', file, '--uses', '1']);
  return { a, b, file, token };
}

test('a host waits with a pre-generated token, and repeated commands change nothing', async () => {
  await using lab = await Lab.create();
  const { a, b, file, token } = await twoHosts(lab);
  const joining = ['join', token, '10.99.1.11', '--if-needed', '--detach', '--wait-for-cluster'];
  expect(await b.refused([...joining, '1ms'])).toMatchObject({ code: 'nobody-listens', exitCode: 8 });
  const env = { TSFLANNEL_CREDENTIALS: readFileSync(file, 'utf8') };
  const init = ['init', '--if-needed', '--detach', '--network', '10.7.0.0/16'];
  const [joined, created] = await Promise.all([
    b.json([...joining, 'forever']),
    a.cli([...init, '--json'], { env }),
  ]);
  expect([joined, JSON.parse(created.stdout)]).toMatchObject([{ changed: true }, { changed: true, token }]);
  const pid = readFileSync(join(a.runDir, 'agent.pid'), 'utf8').trim();
  expect(readFileSync(`/proc/${pid}/environ`, 'utf8')).not.toContain('tsfc1');

  // The token is used up by now.
  const repeated = await Promise.all([a.json([...init, '--credentials', file]), b.json([...joining, '1s'])]);
  expect(repeated).toMatchObject([{ changed: false }, { changed: false }]);
  const errors = await Promise.all([
    a.refused([...init, '--network', '10.8.0.0/16']),
    b.refused([...joining, '1s', '--ip-masq']),
    b.refused(init),
    a.refused(['init', '--detach']),
  ]);
  expect(errors).toMatchObject([
    { exitCode: 7, text: expect.stringContaining('Network is 10.7.0.0/16, requested 10.8.0.0/16') },
    { exitCode: 7, text: expect.stringContaining('--ip-masq') },
    { exitCode: 7, code: 'already-initialised' },
    { exitCode: 7, code: 'directory-in-use' },
  ]);
});

if (process.env['TSFLANNEL_TEST_LONG'] === '1')
  test('credentials that are used again create a separate cluster, which the old members notice', async () => {
    await using lab = await Lab.create();
    const { a, b, file, token } = await twoHosts(lab);
    const first = await a.init(['--credentials', file]);
    await b.join(token, ['10.99.1.11']);
    await b.stop();
    const joining = ['join', token, '10.99.1.11', '--if-needed', '--detach'];
    expect(await b.json(joining), 'a stopped agent is started').toMatchObject({ changed: true });

    await a.json(['down', '--purge', '--yes']);
    const second: InitResult = await a.init(['--credentials', file]);
    expect(second.clusterId).not.toBe(first.clusterId);
    expect(await b.refused(joining)).toMatchObject({ code: 'in-another-cluster', exitCode: 7 });
    expect(await readOnce(a.memberNames())).toEqual(['a']);
  });

if (process.env['TSFLANNEL_TEST_LONG'] === '1')
  test('a command that sets something reports a change, and its repetition none', async () => {
    await using lab = await Lab.create();
    const { a, b, file, token } = await twoHosts(lab);
    await a.init(['--credentials', file]);
    await b.join(token, ['10.99.1.11']);
    const changes = async (command: string): Promise<readonly boolean[]> => {
      const document = await a.json<Changed<object> | Changed<object>[]>([
        ...command.split(' '),
        '--timeout=60s',
      ]);
      return [document].flat().map(({ changed }) => changed);
    };

    const create = 'network create web --if-needed --policy enforce --host-access=b --allow-from /x,/y';
    const concurrent = await Promise.all([changes(create), changes(create)]);
    expect(concurrent.flat().sort()).toEqual([false, true]);
    expect(await changes('network update web --allow-from /y,/x --egress all --no-share-labels')).toEqual([
      false,
    ]);
    expect(await a.refused('network create web --if-needed'.split(' '))).toMatchObject({
      exitCode: 7,
      text: expect.stringContaining(
        '--host-access is b, requested none; --policy is enforce, requested open',
      ),
    });
    expect(await a.refused(['network', 'create', 'web'])).toMatchObject({ code: 'network-exists' });
    const listed = [{ name: 'web', policy: 'enforce', egress: 'all' }];
    expect(await b.json(['network', 'ls'])).toMatchObject(listed);
    expect((await readOnce(b.status())).networks).toMatchObject(listed);

    await changes('network create back --internal');
    expect((await a.cli(['network', 'ls'])).stdout).toMatch(/back .* open +none$/m);
    const guide = readFileSync(join(import.meta.dirname, '../../../docs/guides/unattended.md'), 'utf8');
    const task = `network create site ${/network create web (.*) --json/.exec(guide)?.[1]}`;
    expect([await changes(task), await changes(task)]).toEqual([[true], [false]]);

    await changes('port add 80 --on a --to b');
    expect(await changes('port add 80 443 --on a --to b')).toEqual([false, true]);
    expect(await changes('member transfer-leader a')).toEqual([false]);
    const { id } = await a.json<{ id: string }>(['token', 'create']);
    for (const command of [
      'network update web --share-labels traefik',
      'network update web --no-host-access',
      'network update web --policy open --egress audit',
      'port add 80:8080 --on a --to b',
      'port add 443 --on all --to b',
      'config set NetworkPool=10.128.0.0/9',
      'config rollback 1',
      'lease reserve 10.5.77.0/24 b',
      `token rm ${id}`,
      'member drain b',
      'member resume b',
      'member promote b',
      'member demote b',
      'log-level debug',
      'down',
      'down --purge --yes',
    ])
      expect.soft([await changes(command), await changes(command)], command).toEqual([[true], [false]]);
  }, 400_000);

if (process.env['TSFLANNEL_TEST_LONG'] === '1')
  test('--if-needed notices that a reinstalled host of the same name lacks host access', async () => {
    await using lab = await Lab.create();
    const { a, b } = await twoHosts(lab);
    const { token } = await a.init();
    await b.join(token, ['10.99.1.11']);
    const create = ['network', 'create', 'web', '--if-needed', '--host-access=b'];
    await a.json(create);

    await b.json(['down', '--purge', '--yes']);
    await a.json(['member', 'rm', 'b', '--yes']);
    await b.join(token, ['10.99.1.11']);
    expect(await a.refused(create)).toMatchObject({
      text: expect.stringContaining('--host-access is none, requested b'),
    });
  });
