/** `down` removes our routes, devices and rules from a host; `leave` also releases its lease. */
import { existsSync, readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { readOnce } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  type Cluster,
  containers,
  fourHosts,
  type Hosts,
  joinCluster,
  routed,
  startVoters,
  unrouted,
} from '../../support/lab/cluster.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';

/** Everything of the kernel that an agent may change. */
async function kernelOf(host: Host): Promise<readonly string[]> {
  return [
    await host.ip('-brief link show'),
    await host.ip('-brief address show'),
    await host.ip('route show table all'),
    await host.ip('rule show'),
    await rulesOf(host),
    await host.sysctl('net.ipv4.ip_forward'),
    await host.sysctl('net.ipv4.conf.eth0.rp_filter'),
  ];
}

/** The ruleset without the empty built-in chains of iptables, which appear with its first rule and belong to nobody. */
async function rulesOf(host: Host): Promise<string> {
  const rules = await host.run(['nft', '--stateless', 'list', 'ruleset']);
  const emptyChain = /\tchain [A-Z]+ \{\n\t\ttype .* policy accept;\n\t\}\n\n?/g;
  return rules.replace(emptyChain, '').replace(/table ip (filter|nat|raw|mangle) \{\n\}\n\n?/g, '');
}

describe('leave and down', () => {
  let hosts: Hosts;
  let cluster: Cluster;
  let d: Agent;
  let untouched: readonly string[];

  useLab(async (lab) => {
    hosts = await fourHosts(lab);
    untouched = await kernelOf(hosts.d);
    cluster = await startVoters([hosts.a, hosts.b, hosts.c]);
    await containers(lab, cluster.agents);
    d = await joinCluster(cluster, hosts.d);
  });

  test('down removes routes, devices and rules, and starting the agent restores them', async () => {
    const { subnet } = d;
    const { code, stdout } = await d.cli(['down']);
    expect([code, stdout]).toEqual([0, expect.stringMatching(/route/)]);
    expect(await d.program.exited).toBe(0);
    expect(await kernelOf(hosts.d)).toEqual(untouched);
    await d.agent();
    expect(d.subnet).toBe(subnet);
    await routed([...cluster.agents, d]);
  });

  test("leave releases the lease and removes all of the host's state", async () => {
    const { subnet } = d;
    expect((await d.cli(['leave', '--yes'])).code).toBe(0);
    expect(await kernelOf(hosts.d)).toEqual(untouched);
    const a = cluster.agent('a');
    await unrouted(hosts.a, subnet);
    await a.hasMembers(['a', 'b', 'c']);
    expect((await readOnce(a.leases())).map((lease) => lease.subnet)).not.toContain(subnet);
  });

  test('down --purge empties a data directory that is a mount point', async () => {
    const command = d.commandLine(['down', '--purge', '--yes']);
    const mounted = ['unshare', '--mount', 'sh', '-ec', 'mount --bind "$0" "$0"; exec "$@"', d.dataDir];
    const { code } = await hosts.d.tryRun([...mounted, ...command], { env: d.env });
    expect([code, readdirSync(d.dataDir)]).toEqual([0, []]);
  });

  test('a device node given as a file path is neither replaced nor purged', async () => {
    const device = join(hosts.d.directory, 'null');
    await hosts.d.run(['mknod', device, 'c', '1', '3']);
    expect((await cluster.agent('a').refused(['snapshot', 'save', device])).text).toContain(
      'not a regular file',
    );
    const agent = new Agent(hosts.d, undefined, { TSFLANNEL_SUBNET_FILE: device });
    await agent.start(['init']).line(/not a regular file/);
    await agent.json(['down', '--purge', '--yes']);
    expect(statSync(device).isCharacterDevice()).toBe(true);
  });

  test('leave exits 1 if it would break the quorum, even with --yes', async () => {
    await cluster.agent('b').kill();
    const error = await cluster.agent('c').refused(['leave', '--yes']);
    expect(error).toMatchObject({ exitCode: 1 });
    expect(cluster.agent('c').program.running).toBe(true);
  });

  test('down prompts on a terminal before disconnecting containers, and only reports it in a script', async () => {
    const c = cluster.agent('c');
    const typed = c.commandLine(['down']).join(' ');
    const asked = await hosts.c.tryRun(['script', '--quiet', '--return', '--command', typed, '/dev/null'], {
      env: c.env,
      input: 'no\n',
    });
    expect([asked.code, asked.stdout]).toEqual([
      9,
      expect.stringContaining(`1 container on ${c.subnet} from`),
    ]);
    expect(c.program.running).toBe(true);
    expect(await c.json(['down'])).toMatchObject({ cutOff: [{ subnet: c.subnet, containers: 1 }] });
    expect(await c.program.exited).toBe(0);
  });

  test('down --purge --yes also removes the data directory', async () => {
    const c = cluster.agent('c');
    expect((await c.cli(['down', '--purge', '--yes'])).code).toBe(0);
    expect(existsSync(c.dataDir)).toBe(false);
    expect(await hosts.c.ip('route show proto 139')).toBe('');
  });
});
