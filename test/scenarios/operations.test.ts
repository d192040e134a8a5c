/**
 * The runbooks of docs/operations.md, followed to the letter on one cluster after the other calamity: five machines that
 * vote, one of them with a small disk of its own, and a sixth for what begins anew.
 */
import { cpSync, existsSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { eventually } from '../lab/eventually.ts';
import type { Container, Lab } from '../lab/lab.ts';
import { Machine } from '../lab/machine.ts';
import { RunningPing } from '../lab/probes.ts';
import { useLab } from '../lab/use-lab.ts';
import { readExposition } from '../support/exposition.ts';
import { follow, runbookTitles } from '../support/runbook.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const POWER_CUTS = LONG ? 100 : 2;
const VOTERS = ['a', 'b', 'c', 'd', 'e'];

const followed = new Set<string>();

describe('a cluster of five', () => {
  let lab: Lab;
  let machines: ReadonlyMap<string, Machine>;
  const machine = (name: string): Machine => {
    const one = machines.get(name);
    if (one === undefined) throw new Error(`no machine ${name}`);
    return one;
  };
  const typed = (title: string): Promise<readonly string[]> => {
    followed.add(title);
    return follow(title, machine);
  };
  const all = (): readonly Machine[] => VOTERS.map((letter) => machine(`host-${letter}`));
  const subnets = (): readonly string[] => all().map(({ subnet }) => subnet);

  const container = ({ host, subnet: gateway }: Machine): Promise<Container> =>
    lab.container(`c-${host.name}`, host, { address: gateway.replace('.1/', '.2/'), gateway });

  useLab(async (made: Lab) => {
    lab = made;
    const lan = await lab.l2('lan');
    const created = await Promise.all(
      [...VOTERS, 'f'].map(async (letter, place) => {
        const host = await lab.host(`host-${letter}`, {
          l2: lan,
          address: `10.0.0.${11 + place}/24`,
          gateway: '10.0.0.1',
        });
        return Machine.create(lab, host, letter === 'b' ? { diskMiB: 48 } : {});
      }),
    );
    machines = new Map(created.map((one) => [one.name, one]));
    const peers = VOTERS.map((_, place) => `10.0.0.${11 + place}`).join(',');
    const first = machine('host-a');
    const { token } = JSON.parse(
      await first.sh(`tsflannel init --detach --json --peers ${peers} --healthz-port 9473`),
    );
    for (const letter of VOTERS.slice(1))
      await machine(`host-${letter}`).sh(`tsflannel join ${token} 10.0.0.11 --detach`);
    await eventually('five voters', async () =>
      (await first.status()).raft.voters === 5 ? true : undefined,
    );
  });

  test('an agent tells Prometheus what it does', async () => {
    const { stdout, code } = await machine('host-a').type('curl -sf http://127.0.0.1:9473/metrics');
    expect(code).toBe(0);
    const found = readExposition(stdout);
    const value = (name: string, labels: Readonly<Record<string, string>> = {}): number | undefined =>
      found
        .get(name)
        ?.samples.find((one) => Object.entries(labels).every(([key, text]) => one.labels[key] === text))
        ?.value;
    expect(value('tsflannel_ready')).toBe(1);
    expect(value('tsflannel_raft_members', { role: 'voter' })).toBe(5);
    expect(value('tsflannel_leases', { state: 'active' })).toBe(5);
    expect(value('tsflannel_subnets_free', { family: 'ipv4' })).toBe(255 - 5);
    expect(found.get('tsflannel_path_state')?.samples).toHaveLength(4 * 5);
    expect(value('tsflannel_routes', { state: 'desired' })).toBe(4);
    for (const name of [
      'tsflannel_raft_proposals_total',
      'tsflannel_raft_leader_changes_total',
      'tsflannel_raft_transport_bytes_total',
      'process_cpu_seconds_total',
      'process_open_fds',
    ])
      expect([name, value(name)]).toEqual([name, expect.any(Number)]);
    expect(value('process_resident_memory_bytes')).toBeGreaterThan(20e6);
  });

  test('its log level changes while it runs', async () => {
    const one = machine('host-a');
    expect(one.log()).not.toContain('"level":"debug"');
    await one.sh('tsflannel log-level debug');
    await one.sh(
      'tsflannel token revoke $(tsflannel token create --json | grep -o "[0-9a-f]\\{10\\}" | head -1)',
    );
    await eventually('a line of that level', () =>
      one.log().includes('"level":"debug"') ? true : undefined,
    );
    expect(await one.sh('tsflannel log-level info && tsflannel log-level')).toBe('info\ninfo\n');
  });

  test('back up', async () => {
    const directory = join(machine('host-a').host.directory, 'var-lib', 'tsflannel', 'backups');
    await eventually('a copy of its own', () =>
      existsSync(directory) && readdirSync(directory).length > 0 ? true : undefined,
    );
    const [printed = ''] = await typed('Back up');
    expect(printed).toMatch(/host-e .*learner|host-e .*voter/);
    expect(printed).toMatch(/-rw------- .* epoch-1-index-\d{12}\.snapshot/);
  });

  test(
    `the power is cut ${POWER_CUTS} times, and nothing that was acknowledged is lost`,
    async () => {
      const before = subnets();
      for (let cut = 0; cut < POWER_CUTS; cut++) {
        const asked = all().map((one) => one.ask('tokenCreate', { role: 'learner', ttlMs: 60_000, uses: 1 }));
        await Promise.any(asked);
        // In the middle of the others.
        for (const one of all()) one.cut();
        const answers = await Promise.allSettled(asked);
        // Not those of earlier cuts: the cluster makes room for new tokens by forgetting what has expired.
        const acknowledged = answers.flatMap((one) => (one.status === 'fulfilled' ? one.value : []));
        await Promise.all(all().map((one) => one.sh('tsflannel agent --detach')));
        const one = machine('host-a');
        await one.ask('wait', { target: 'quorum' });
        const kept = new Set((await one.ask('tokenList', {})).data.map(({ id }) => id));
        expect([cut, acknowledged.filter(({ id }) => !kept.has(id))]).toEqual([cut, []]);
        expect([cut, subnets()]).toEqual([cut, before]);
      }
      const printed = await typed('The power was cut');
      expect(printed.join('')).toContain('host-e');
    },
    // The runbook after the cuts takes its time, too.
    120_000 + POWER_CUTS * 36_000,
  );

  test('a full disk: the agent ends, says why, and comes back when there is room', async () => {
    const one = machine('host-b');
    const { subnet, agentPid } = one;
    await one.type('dd if=/dev/zero of=/var/lib/tsflannel/filler bs=64k status=none; sync');
    await ended(one, agentPid, () =>
      machine('host-a').ask('tokenCreate', { role: 'learner', ttlMs: 60_000, uses: 1 }),
    );
    expect(one.log()).toMatch(/cannot go on: cannot write the Raft database .*No space left/);
    const { code, stderr } = await one.type('tsflannel agent --detach');
    expect([code, stderr]).toEqual([1, expect.stringMatching(/cannot be written: the disk is full/)]);
    await typed('The disk is full');
    expect(one.subnet).toBe(subnet);
    expect((await one.status()).raft.voters).toBe(5);
  });

  test('a disk that fails and is read-only: the same', async () => {
    const one = machine('host-b');
    const { agentPid } = one;
    await one.sh(
      'echo 1 >/sys/fs/ext4/$(basename $(findmnt -no SOURCE /var/lib/tsflannel))/trigger_fs_error',
    );
    await ended(one, agentPid, () =>
      machine('host-a').ask('tokenCreate', { role: 'learner', ttlMs: 60_000, uses: 1 }),
    );
    expect(one.log()).toMatch(/cannot go on: cannot write the Raft database .*[Rr]ead-only file system/);
    const { code, stderr } = await one.type('tsflannel agent --detach');
    expect([code, stderr]).toEqual([
      1,
      expect.stringMatching(/cannot be written: the file system is read-only/),
    ]);
    await typed('The file system is read-only');
    expect((await one.status()).raft.voters).toBe(5);
  });

  test('a data directory that was copied to a second host is refused there, and its host goes on', async () => {
    const [original, second] = [machine('host-e'), machine('host-f')];
    const at = (one: Machine): string => join(one.host.directory, 'var-lib', 'tsflannel');
    await original.sh('systemctl stop tsflannel');
    cpSync(at(original), at(second), { recursive: true });
    await original.sh('systemctl start tsflannel && tsflannel status --wait quorum');
    await machine('host-a').sh('tsflannel token create');
    const { code, stderr } = await second.type('tsflannel agent');
    expect([code, stderr]).toEqual([6, expect.stringMatching(/rolled back or copied/)]);
    await typed('A data directory was copied to a second host');
    expect(await machine('host-a').json<readonly object[]>('members')).toHaveLength(6);
    expect(original.subnet).not.toBe(second.subnet);
  });

  test('a host that died for good is taken out, and its subnet is free again', async () => {
    const dead = machine('host-f');
    const subnet = dead.subnet.replace(/\.1\/24$/, '.0/24');
    dead.cut();
    const printed = await typed('A host dies for good');
    expect(printed.at(-1)).toContain(`host-f is removed, and ${subnet} is free`);
    expect(await machine('host-a').json<readonly object[]>('members')).toHaveLength(5);
    const leases = await machine('host-a').json<readonly { readonly subnet: string }[]>('leases');
    expect(leases.map((lease) => lease.subnet)).not.toContain(subnet);
  });

  test('three of five are lost for good: the longest log is gone on from, and containers talk', async () => {
    const before = subnets();
    const [c, d] = [machine('host-c'), machine('host-d')];
    const pings = new RunningPing(await container(c), (await container(d)).address);
    await pings.answered(5);
    // host-d misses the last change.
    d.cut();
    const subnet = '10.5.200.0/24';
    await c.sh(`tsflannel lease reserve ${subnet} host-c`);
    const reserved = async (): Promise<boolean> =>
      (await c.json<readonly { readonly subnet: string }[]>('leases')).some((one) => one.subnet === subnet);
    await eventually('host-c has it', async () => ((await reserved()) ? true : undefined));
    for (const letter of ['a', 'b', 'e']) machine(`host-${letter}`).cut();
    const printed = await typed('The quorum is lost for good');
    const [ofC = 0, ofD = 0] = printed.map((text) => Number(/, index (\d+)$/m.exec(text)?.[1]));
    expect(ofC).toBeGreaterThan(ofD);
    expect(await reserved()).toBe(true);
    const { sent, received } = await pings.stop();
    expect(sent - received).toBe(0);
    expect(printed.at(-1)).toMatch(/host-c/);
    const members = await machine('host-c').json<readonly { readonly name: string }[]>('members');
    expect(members.map(({ name }) => name).sort()).toEqual(['host-c', 'host-d']);
    expect(subnets()).toEqual(before);
  });

  test('the cluster is restored into a new one, which an old host joins with its subnet', async () => {
    const [first, old] = [machine('host-f'), machine('host-a')];
    const { subnet } = old;
    for (const letter of ['c', 'd']) machine(`host-${letter}`).cut();
    await first.sh('tsflannel down --purge --yes');
    const printed = await typed('Restore into a new cluster');
    expect(printed.at(-1)).toMatch(/host-a/);
    expect(old.subnet).toBe(subnet);
    expect(first.subnet).not.toBe(subnet);
  });

  test('every runbook was followed', () => {
    expect([...followed].sort()).toEqual([...runbookTitles()].sort());
  });
});

/** Gives it something to write until it has ended. */
async function ended(one: Machine, pid: number, write: () => Promise<unknown>): Promise<void> {
  await eventually(`the agent of ${one.name} ends`, async () => {
    await write();
    return existsSync(`/proc/${pid}`) ? undefined : true;
  });
}
