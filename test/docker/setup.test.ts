/** One command a host, with real engines: the printed join line is run by a shell, and containers then talk by name. */
import { expect, test } from 'vitest';
import { Agent } from '../lab/agent.ts';
import { eventually } from '../lab/eventually.ts';
import { Lab } from '../lab/lab.ts';
import { startEngine } from '../support/docker-engine.ts';

const joinLineIn = (output: string): string => /^ {2}(.*tsflannel join .*)$/m.exec(output)?.[1] ?? '';

test('init --docker and its printed join line lead to containers that ping each other by name', async () => {
  await using lab = await Lab.create();
  const l2 = await lab.l2('lan');
  const a = new Agent(await lab.host('a', { l2, address: '10.99.1.11/24', gateway: '10.99.1.1' }));
  const b = new Agent(await lab.host('b', { l2, address: '10.99.1.12/24', gateway: '10.99.1.1' }));
  expect(await a.refused(['init', '--docker'])).toMatchObject({ code: 'docker-stopped', exitCode: 1 });
  const [engineA, engineB] = await Promise.all([
    startEngine(a.host.netns, a.host.directory, []),
    startEngine(b.host.netns, b.host.directory, []),
  ]);

  const created = await a.cli(['init', '--docker', '--port', '7000']);
  expect(created).toMatchObject({ code: 0, stdout: expect.stringMatching(/Docker is ready.*\n$/) });
  expect(joinLineIn(created.stdout)).toMatch(/^tsflannel join \S+ 10\.99\.1\.11:7000 --detach --docker$/);
  const line = joinLineIn((await a.cli(['token', 'create'])).stdout);
  const script = `tsflannel() { ${b.commandLine([]).join(' ')} "$@"; }; ${line}`;
  expect(await b.host.tryRun(['sh', '-c', script], { env: b.env })).toMatchObject({ code: 0 });

  await Promise.all([
    engineA.runContainer('web', ['--network', 'tsflannel', '--dns', '10.99.1.53']),
    engineB.runContainer('db', ['--network', 'tsflannel']),
  ]);
  const ping = (): Promise<string> => engineA.docker(['exec', 'web', 'ping', '-c1', '-W1', 'db']);
  expect(await eventually('a reply from db', ping)).toContain('1 packets received');
  expect(await a.json(['init', '--docker', '--port', '7000', '--if-needed'])).toMatchObject({
    changed: false,
    docker: { applied: 'network', changed: false },
  });
});
