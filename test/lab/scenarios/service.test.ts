/** What a service manager and a monitor see: options that are stored, few capabilities, health, a true readiness. */
import { describe, expect, test } from 'vitest';
import { becomes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  containers,
  directPaths,
  fourHosts,
  type Hosts,
  type Named,
  routed,
} from '../../support/lab/cluster.ts';
import type { Container, Lab } from '../../support/lab/lab.ts';
import { ping, reaches } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** The options of setpriv that leave root the capabilities that tsflannel.service does. */
const CAPABILITIES = [
  '--bounding-set',
  '-all,+net_admin,+net_raw,+bpf',
  '--inh-caps',
  '-all',
  '--no-new-privs',
];

describe('the agent running as a service', () => {
  let hosts: Hosts;
  let a: Agent;
  let b: Agent;
  let lab: Lab;
  let token: string;
  let box: Named<Container>;

  useLab(async (made) => {
    lab = made;
    hosts = await fourHosts(lab);
    a = new Agent(hosts.a);
    b = new Agent(hosts.b);
    ({ token } = await a.init(['--port', '7001', '--healthz-port', '8099']));
    await b.join(token, [`${hosts.a.address}:7001`], ['--port', '7001', '--ip-masq']);
    await routed([a, b]);
  });

  /** The HTTP status of a page on the loopback of host a. */
  const get = (port: number, path: string): Promise<string> =>
    hosts.a.run([
      'curl',
      '-s',
      '--noproxy',
      '*',
      '-o/dev/null',
      '-w%{http_code}',
      `http://127.0.0.1:${port}${path}`,
    ]);

  test('serves healthz and readyz on loopback', async () => {
    expect(await get(8099, '/healthz')).toBe('200\n');
    expect(await get(8099, '/readyz')).toBe('200\n');
    const { stderr } = await hosts.b.tryRun(['bash', '--norc', '-c', `: </dev/tcp/${hosts.a.address}/8099`]);
    expect(stderr).toContain('Connection refused');
  });

  test('restarts with its stored options when none are given', async () => {
    await b.restart();
    expect(b.subnetEnv()).toMatchObject({ FLANNEL_IPMASQ: 'true' });
    expect(await hosts.b.run(['ss', '-lntu'])).toMatch(/:7001\b/);
    await routed([a, b]);
  });

  test('updates a stored option that is given again', async () => {
    await a.restart(['--healthz-port', '8100']);
    expect(await get(8100, '/readyz')).toBe('200\n');
    await a.restart();
    expect(await get(8100, '/readyz')).toBe('200\n');
  });

  test('needs only CAP_NET_ADMIN, CAP_NET_RAW and CAP_BPF', async () => {
    const c = new Agent(hosts.c);
    const joiner = hosts.c.start(
      ['setpriv', ...CAPABILITIES, ...c.commandLine(['join', token, `${hosts.a.address}:7001`, '--json'])],
      { env: c.env },
    );
    await c.ready(joiner);
    await routed([a, b, c]);
    await directPaths([a, b, c]);
    box = await containers(lab, [a, b, c]);
    expect(await ping(box('c'), box('a').address)).toMatchObject({ received: 1, ttl: 62 });
    expect(joiner.running).toBe(true);
    await becomes('status', () => c.cli(['status']), { code: 0 });
  });

  test('warns about --fast-path without CAP_BPF, and still forwards', async () => {
    await a.stop();
    const withoutBpf = CAPABILITIES.map((option) => option.replace(',+bpf', ''));
    const command = ['setpriv', ...withoutBpf, ...a.commandLine(['agent', '--json', '--fast-path'])];
    await a.ready(hosts.a.start(command, { env: a.env }));
    await a.reports('fast-path-unavailable', { severity: 'warning', fix: '--fast-path=false' });
    await reaches(box('a'), box('b').address);
  });
});
