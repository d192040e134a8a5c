/** The README's first three commands, with host names and Debian's /etc/hosts. Only in the long run. */
import { existsSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { Agent } from '../../support/lab/agent.ts';
import { fourHosts, UNENCRYPTED } from '../../support/lab/cluster.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const HOSTS = `
127.0.1.1 a template
10.99.1.12 b pool
10.99.1.13 c pool
`;
const INIT = ['init', '--peers', 'a,b,c', '--network', '10.5.0.0/22', '--detach'];

describe('init --peers with host names', () => {
  let a: Agent;
  let b: Agent;
  let c: Agent;
  let d: Agent;
  let join: readonly string[];

  useLab(async (lab) => {
    const hosts = await fourHosts(lab);
    [a, b, c, d] = [new Agent(hosts.a), new Agent(hosts.b), new Agent(hosts.c), new Agent(hosts.d)];
    a.host.etcFile('hosts', HOSTS);
    a.host.etcFile('host.conf', 'multi on\n');
    a.host.etcFile('nsswitch.conf', 'hosts: files\n');
    // As in a Vagrant machine, the default route does not lead to the other hosts.
    await a.host.configure([
      'link add nat up type veth peer name nat-end',
      'link set nat-end up',
      'address add 10.0.2.15/24 dev nat',
      'route replace default via 10.0.2.2',
      'route add 10.99.2.0/24 via 10.99.1.1',
    ]);
  });

  test.each([
    ['a,b,nowhere', 'name-unresolved'],
    ['a,pool', 'name-ambiguous'],
    ['a,b,template', 'name-ambiguous'],
  ])('rejects %s with %s, and creates nothing', async (peers, code) => {
    expect(await a.refused(['init', '--peers', peers, '--detach'])).toMatchObject({ code, exitCode: 2 });
    expect([a.dataDir, a.runDir].filter(existsSync)).toEqual([]);
  });

  test('prints the addresses, and takes the interface that leads to the other hosts', async () => {
    const { stdout, stderr } = await a.cli(INIT);
    expect(stderr).toContain('Resolved a to 10.99.1.11 (this host).\nResolved b to 10.99.1.12.\n');
    join = /(?<=tsflannel )join .*/.exec(stdout)?.[0].split(' ') ?? [];
    expect(join).toContain('10.99.1.11');
  });

  test('the second host waits for the third, and then all three vote', async () => {
    expect((await b.cli(join)).stdout).toContain('learner until 10.99.1.13 joins');
    expect((await c.cli(join)).stdout).not.toContain('learner until');
    await a.shows({ raft: { voters: 3 } });
  });

  test('--if-needed recognises the same names', async () => {
    expect(await a.json([...INIT, '--if-needed'])).toMatchObject({ changed: false });
  });

  test('a host that finds the network full joins after the advised command', async () => {
    const { fix } = await d.refused(join);
    const [command = ''] = /config set [^"]+/.exec(fix) ?? [];
    expect(await a.json(command.split(' '))).toMatchObject({ moved: [] });
    expect(await d.json(join)).toMatchObject({ lease: { subnet: '10.5.4.0/24' } });
  });
});

describe('init --peers on a host whose name has its LAN address', () => {
  let a: Agent;

  useLab(async (lab) => {
    a = new Agent(await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' }));
    a.host.etcFile('hosts', '10.99.1.11 a\n100.64.0.2 b\n100.64.0.3 c\n10.99.1.14 d\n');
    a.host.etcFile('nsswitch.conf', 'hosts: files\n');
    await a.host.configure([
      'link add vpn0 up type veth peer name vpn-end',
      'link set vpn-end up',
      'address add 100.64.0.1/24 dev vpn0',
    ]);
  });

  const init = async (...words: readonly string[]): Promise<string> => {
    const { stdout } = await a.cli(['init', '--detach', ...words]);
    await a.json(['down', '--purge', '--yes']);
    return stdout;
  };

  test.each([
    ['a,b,c', 'vpn0, address 100.64.0.1'],
    ['a,b,d', 'eth0, address 10.99.1.11'],
  ])('%s takes %s', async (peers, expected) => {
    const printed = await init('--peers', peers);
    expect(printed).toContain(expected);
    expect(printed).not.toContain('1:1 NAT');
  });

  test('warns if no listed address is on this host, unless it is the --public-ip', async () => {
    const words = ['--peers', '203.0.113.1,203.0.113.2,203.0.113.3', '--iface', 'eth0', ...UNENCRYPTED];
    expect(await init(...words)).toMatch(/Warning: No address in --peers .*\n.*1:1 NAT, replace 10.99.1.11/);
    expect(await init(...words, '--public-ip', '203.0.113.1')).not.toContain('No address in --peers');
  });
});
