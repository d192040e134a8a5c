/** Set-up as cloud-init and Ansible do it: credentials first, hosts in any order, and every command more than once. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { Agent, type InitResult } from '../lab/agent.ts';
import { Lab } from '../lab/lab.ts';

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
    expect(await a.memberNames()).toEqual(['a']);
  });
