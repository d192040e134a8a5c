/** Tests the lab itself. Runs only with TSFLANNEL_TEST_LONG, because every test that uses a lab exercises it. */
import { existsSync, mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { hasEnded, Program, run, tryRun } from '../support/command.ts';
import { until } from '../support/eventually.ts';
import { type Container, type Host, type L2, Lab } from '../support/lab/lab.ts';
import { cgroupOf } from '../support/lab/leftovers.ts';
import { connectTcp, KernelWatch, listenTcp, ping, RunningPing, traceroute } from '../support/lab/probes.ts';
import { useLab } from '../support/lab/use-lab.ts';

const namespaces = async (prefix: string): Promise<readonly string[]> =>
  (await run(['ip', 'netns', 'list'])).split('\n').filter((line) => line.startsWith(`${prefix}-`));

describe('a lab of two L2s and a router', () => {
  let x: L2;
  let a: Host;
  let b: Host;
  let d: Host;
  let ca: Container;
  let cd: Container;

  useLab(async (lab) => {
    x = await lab.l2('x');
    const y = await lab.l2('y');
    await lab.router('r', [
      { l2: x, address: '10.99.1.1/24' },
      { l2: y, address: '10.99.2.1/24' },
    ]);
    a = await lab.host('a', {
      l2: x,
      address: '10.99.1.11/24',
      gateway: '10.99.1.1',
      second: { l2: y, address: '10.99.2.11/24' },
    });
    b = await lab.host('b', {
      l2: x,
      address: '10.99.1.12/24',
      gateway: '10.99.1.1',
      iface: 'enp0s3',
      mtu: 1400,
    });
    d = await lab.host('d', { l2: y, address: '10.99.2.14/24', gateway: '10.99.2.1' });
    ca = await lab.container('ca', a, { address: '10.5.1.2/24', gateway: '10.5.1.1/24' });
    cd = await lab.container('cd', d, { address: '10.5.4.2/24', gateway: '10.5.4.1/24' });
  });

  test('connects hosts on the same L2', async () => {
    expect(await ping(a, b.address)).toMatchObject({ sent: 1, received: 1, ttl: 64 });
  });

  test('connects the two L2s only through the router', async () => {
    expect(await ping(b, d.address)).toMatchObject({ received: 1, ttl: 63 });
    expect(await traceroute(b, d.address)).toEqual(['10.99.1.1', d.address]);
    expect(await ping(d, b.address)).toMatchObject({ received: 1 });
  });

  test('gives a host a second NIC', async () => {
    expect(await a.ip('-brief address show eth1')).toContain('10.99.2.11/24');
    expect(await ping(a, d.address)).toMatchObject({ ttl: 64 });
  });

  test('honours the MTU of a NIC: a frame that is too large for the receiver is lost', async () => {
    expect(await ping(a, b.address, { size: 1372, dontFragment: true })).toMatchObject({ received: 1 });
    expect(await ping(a, b.address, { size: 1472, dontFragment: true })).toMatchObject({ received: 0 });
    expect(await ping(a, d.address, { size: 1472, dontFragment: true })).toMatchObject({ received: 1 });
  });

  test('carries containers where the hosts route them, with their own source address', async () => {
    expect(await ping(ca, cd.address)).toMatchObject({ received: 0 });
    for (const host of [a, d]) await host.sysctl('net.ipv4.ip_forward', 1);
    await a.ip('route add 10.5.4.0/24 via 10.99.2.14');
    await d.ip('route add 10.5.1.0/24 via 10.99.2.11');
    expect(await ping(ca, cd.address)).toMatchObject({ received: 1, ttl: 62 });
    const server = await listenTcp(cd, 8080);
    expect(await connectTcp(ca, cd.address, 8080)).toBe(ca.address);
    await server.stop();
    expect(await connectTcp(ca, cd.address, 8080)).toBe(null);
  });

  test('shows an interrupted path as lost packets', async () => {
    const running = new RunningPing(a, b.address);
    await running.answered(20);
    await x.ip('link set b-enp0s3 down');
    await ping(a, b.address);
    await x.ip('link set b-enp0s3 up');
    const { sent, received } = await running.stop();
    expect(received).toBeGreaterThanOrEqual(20);
    expect(received).toBeLessThan(sent);
  });

  test('records kernel events, excluding its own', async () => {
    const quiet = await KernelWatch.start(a);
    expect(await quiet.stop()).toEqual([]);
    const watch = await KernelWatch.start(a);
    await a.ip('route add 10.98.0.0/24 dev eth0');
    await a.ip('route delete 10.98.0.0/24 dev eth0');
    expect(await watch.stop()).toEqual([
      expect.stringMatching(/^10\.98\.0\.0\/24 dev eth0/),
      expect.stringMatching(/^Deleted 10\.98\.0\.0\/24 dev eth0/),
    ]);
  });
});

describe('teardown', () => {
  test('removes namespaces, processes and files, and leaves another lab untouched', async () => {
    await using other = await Lab.create();
    await other.l2('x');
    const lab = await Lab.create();
    const host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
    const sleeper = host.start(['sleep', '1000']);
    // A process that is not our child, like an agent in the background.
    await host.run(['sh', '-c', 'setsid --fork sleep 1001 >/dev/null 2>&1']);
    // A descendant in a network namespace of its own, like an engine's container.
    const container = host.start(['sh', '-c', 'unshare --net sleep 1002 & echo $!; wait']);
    const pid = Number(await container.line(/^\d+$/));
    expect(await namespaces(lab.prefix)).toHaveLength(2);
    await lab[Symbol.asyncDispose]();
    await lab[Symbol.asyncDispose]();
    expect(await namespaces(lab.prefix)).toEqual([]);
    expect(sleeper.running).toBe(false);
    await until('the container to end', () => hasEnded(pid));
    expect(existsSync(lab.directory)).toBe(false);
    expect(await namespaces(other.prefix)).toHaveLength(1);
  });

  test('removes its own cgroups, and keeps the empty cgroups of another lab', async () => {
    await using other = await Lab.create();
    await using lab = await Lab.create();
    const root = (
      await run(['findmnt', '--first-only', '--noheadings', '--types=cgroup2', '--output=TARGET'])
    ).trim();
    const groups = [lab, other].map(({ directory }) => join(root, cgroupOf(join(directory, 'a')), 'unit'));
    for (const group of groups) mkdirSync(group, { recursive: true });
    const sleeper = (await lab.namespace('a')).start(['sh', '-c', 'echo started; exec sleep 1000']);
    await sleeper.line(/^started$/);
    writeFileSync(`${groups[0]}/cgroup.procs`, `${sleeper.pid}`);
    await lab[Symbol.asyncDispose]();
    expect(groups.map((group) => existsSync(group))).toEqual([false, true]);
  });

  test('runs when lab setup fails halfway', async () => {
    let prefix = '';
    const build = async (): Promise<void> => {
      await using lab = await Lab.create();
      prefix = lab.prefix;
      await lab.host('a', { l2: await lab.l2('x'), address: 'not an address' });
    };
    await expect(build()).rejects.toThrow(/valid prefix is expected/);
    expect(await namespaces(prefix)).toEqual([]);
  });

  // A lab in a process of its own, from the build.
  const script = `
    const { Lab } = await import('${new URL('../../dist/test/support/lab/lab.js', import.meta.url)}');
    const lab = await Lab.create();
    await lab.l2('x');
    console.log('made ' + lab.prefix);
    setInterval(() => {}, 1000);`;
  const otherProcess = async (): Promise<{ program: Program; prefix: string }> => {
    const program = new Program([process.execPath, '--input-type=module', '--eval', script]);
    const line = await program.line(/^made /);
    return { program, prefix: line.slice(5) };
  };

  test.each(['SIGINT', 'SIGTERM'] as const)('runs on %s', async (signal) => {
    const { program, prefix } = await otherProcess();
    expect(await namespaces(prefix)).toHaveLength(1);
    await program.stop(signal);
    expect(await namespaces(prefix)).toEqual([]);
  });

  test('of a killed lab is done by the next lab', async () => {
    const { program, prefix } = await otherProcess();
    // Counted before the kill, because the lab of any other test may sweep right after it.
    expect(await namespaces(prefix)).toHaveLength(1);
    await program.stop('SIGKILL');
    await using _next = await Lab.create();
    expect(await namespaces(prefix)).toEqual([]);
  });
});

describe('programs run in a lab', () => {
  test('are killed with a clear error when they time out', async () => {
    await expect(tryRun(['sleep', '10'], { timeoutMs: 50 })).rejects.toThrow(
      'sleep 10: not done after 50 ms',
    );
  });

  test('report their command and output when they fail', async () => {
    await expect(run(['sh', '-c', 'echo no luck >&2; exit 3'])).rejects.toThrow(/exit 3\nno luck/);
    await expect(run(['/no/such/program'])).rejects.toThrow('ENOENT');
  });

  test('report an error if they exit before printing the expected line', async () => {
    const program = new Program(['sh', '-c', 'echo one; exit 4']);
    expect(await program.line(/one/)).toBe('one');
    await expect(program.line(/two/)).rejects.toThrow(/ended with 4 before a line like \/two\/\n {4}one/);
  });
});
