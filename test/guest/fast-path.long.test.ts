/** The fast path on Linux 6.1, which has a stricter verifier, flowtables and no tcx. Host a has the service's capabilities. */
import { describe, expect, test } from 'vitest';
import { Agent } from '../support/lab/agent.ts';
import { configFile, containers, DUAL_STACK, type Named, routed } from '../support/lab/cluster.ts';
import { Echo } from '../support/lab/echo.ts';
import { addAdminTable, becomesFast, ServiceAgent, staysOrdinary } from '../support/lab/fast-path.ts';
import type { Container } from '../support/lab/lab.ts';
import { useLab } from '../support/lab/use-lab.ts';

describe('the fast path on Linux 6.1', () => {
  let a: Agent;
  let box: Named<Container>;

  useLab(async (lab) => {
    const l2 = await lab.l2('x');
    const host = async (name: string, number: number) => {
      const made = await lab.host(name, { l2, address: `10.99.1.${number}/24` });
      await made.ip(`address add 2001:db8:1::${number}/64 dev eth0`);
      return made;
    };
    a = new ServiceAgent(await host('a', 11));
    const b = new Agent(await host('b', 12));
    await addAdminTable(a.host);
    const { token } = await a.init([
      '--config',
      configFile(a.host, DUAL_STACK),
      '--iface',
      'eth0',
      '--fast-path',
    ]);
    await b.join(token, [a.host.address], ['--iface', 'eth0']);
    await routed([a, b]);
    box = await containers(lab, [a, b]);
  });

  const qdiscs = (): Promise<string> => a.host.run(['tc', 'qdisc']);
  const toB = (family = 0): Promise<Echo> => Echo.open(box('a'), box('b'), box('b').addresses[family] ?? '');

  test.each([0, 1])('carries TCP to address %i of a container', async (family) => {
    using echo = await toB(family);
    await becomesFast(a.host, echo);
  });

  test('ends with a killed agent, whose filters the next agent replaces and removes', async () => {
    using echo = await toB();
    await becomesFast(a.host, echo);
    await a.kill();
    expect(await staysOrdinary(a.host, echo)).toBe(true);
    await a.agent();
    await becomesFast(a.host, echo);
    await a.stop();
    expect(await qdiscs()).not.toContain('clsact');
  });

  test('down removes the qdiscs of a killed agent, except one that has a foreign filter', async () => {
    await a.agent();
    using echo = await toB();
    await becomesFast(a.host, echo);
    await a.host.run([...'tc filter add dev eth0 egress bpf bytecode'.split(' '), '1,6 0 0 0']);
    await a.kill();
    await a.json(['down', '--yes']);
    expect((await qdiscs()).match(/clsact \S+ dev \S+/g)).toEqual(['clsact ffff: dev eth0']);
    const filters = await a.host.run('tc filter show dev eth0 egress'.split(' '));
    expect([filters.includes('bytecode'), filters.includes('tsflannel')]).toEqual([true, false]);
  });
});
