/** deploy/install-over-ssh.sh, from a laptop to two hosts with a real sshd, sudo and systemd. */
import { describe, expect, test } from 'vitest';
import type { RunResult } from '../../support/command.ts';
import type { DebianRoot } from '../../support/docker/debian-root.ts';
import { useSshRelease } from '../../support/docker/ssh-release.ts';
import { becomes } from '../../support/eventually.ts';
import type { InitResult } from '../../support/lab/agent.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { allCommands, codeBlock } from '../../support/manual/manual.ts';

const {
  directory,
  key,
  command,
  options: OPTIONS,
  nextRelease,
  startServer,
} = useSshRelease(`
  Host a
    HostName 10.99.1.11
    User alice
  Host b
    HostName 10.99.1.12
    User root`);

describe('install-over-ssh.sh', () => {
  let laptop: Host;
  let a: DebianRoot;
  let b: DebianRoot;

  useLab(async (lab) => {
    const l2 = await lab.l2('x');
    laptop = await lab.host('laptop', { l2, address: '10.99.1.10/24' });
    a = await startServer(await lab.host('a', { l2, address: '10.99.1.11/24' }));
    b = await startServer(await lab.host('b', { l2, address: '10.99.1.12/24' }));
    await b.shell('rm /usr/bin/sudo');
  });

  const install = (...words: readonly string[]): Promise<RunResult> =>
    laptop.tryRun([...command, ...words], OPTIONS);
  const runningNode = async (root: DebianRoot): Promise<string> =>
    root.shell(`readlink /proc/${await root.unitProperty('MainPID')}/exe`);
  const uploads = (): Promise<string> => a.shell('find /var/tmp -maxdepth 1 -user alice');
  const failure = (pattern: RegExp): object => ({ code: 1, stderr: expect.stringMatching(pattern) });

  test('changes no host if one refuses the login', async () => {
    const result = await install('-o', 'BatchMode=yes', 'b', 'nobody@a');
    expect(result).toMatchObject(failure(/at nobody@a: cannot log in.*\nNothing was changed.*: nobody@a\n$/));
    await b.shell('test ! -e /usr/local/lib/tsflannel');
  });

  test("chooses the archive by the host's CPU", async () => {
    const other =
      process.arch === 'x64' ? { machine: 'aarch64', cpu: 'arm64' } : { machine: 'x86_64', cpu: 'x64' };
    await b.shell(`echo 'echo Linux ${other.machine}' >/usr/local/bin/uname; chmod +x /usr/local/bin/uname`);
    const result = await install('b');
    await b.shell('rm /usr/local/bin/uname');
    expect(result).toMatchObject(failure(new RegExp(`lacks the archive for ${other.cpu}`)));
  });

  test('installs with sudo and as root, and removes its upload', async () => {
    expect(await install('a', 'b')).toMatchObject({ code: 0 });
    expect(await uploads()).toBe('');
    const init: InitResult = JSON.parse(
      await a.shell('tsflannel init --backend vxlan --iface eth0 --detach --json'),
    );
    await b.shell(`tsflannel join ${init.token} ${a.host.address} --iface eth0 --detach`);
  });

  test("the backup guide's timer copies a backup to another machine", async () => {
    const block = (words: string): string => codeBlock('backup.md', words).trimEnd();
    await a.put(key, '/etc');
    await a.shell(`
      printf 'Host vault\\nHostName ${b.host.address}\\nIdentityFile /etc/key\\nStrictHostKeyChecking no\\n' >/etc/ssh/ssh_config
      cat >/etc/systemd/system/tsflannel-backup.service <<'END'\n${block('Type=oneshot')}\nEND
      cat >/etc/systemd/system/tsflannel-backup.timer <<'END'\n${block('OnCalendar')}\nEND`);
    await b.shell(`
      mkdir /home/backup
      chown backup /home/backup
      usermod --home /home/backup --shell /bin/sh backup`);

    await a.shell(block('systemctl start tsflannel-backup'));
    await b.shell('tsflannel snapshot inspect /home/backup/tsflannel-????-??-??.snapshot');
    expect(await a.shell('systemctl is-active tsflannel-backup.timer')).toContain('active');
    expect(await b.shell('stat --format=%a /home/backup/*.snapshot')).toContain('600');
  });

  test('stops at an upgraded host that is not healthy, also when it is run again', async () => {
    const before = await runningNode(a);
    await nextRelease();
    await b.shell('iptables -I INPUT -s 10.99.1.11 -j DROP');
    for (const printed of ['Restarted the agent', 'already installed']) {
      const result = await install('--wait', '2', 'b', 'a');
      expect(result).toMatchObject(failure(/not healthy after 2 s.*\nStopped at b.*\nNot changed: a\n$/));
      expect(result.stdout).toContain(printed);
    }
    expect(await runningNode(a)).toBe(before);
    expect(await runningNode(b)).not.toBe(before);
  });

  test('completes the upgrade once that host is back', async () => {
    await b.shell('iptables -D INPUT -s 10.99.1.11 -j DROP');
    expect(await install('b', 'a')).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/==> b.*is healthy.*==> a.*Restarted the agent.*is healthy/s),
    });
    expect(await runningNode(a)).toBe(await runningNode(b));
  });

  test("the upgrade guide's commands on a host succeed, and save a snapshot", async () => {
    for (const { line } of allCommands('upgrading.md')) await a.shell(line);
    await a.shell('tsflannel snapshot inspect /root/before-upgrade.snapshot');
  });

  test('stops at a host whose tunnel is dead although its agent is connected, and continues afterwards', async () => {
    const before = await runningNode(a);
    await nextRelease();
    await a.shell('iptables -t raw -I PREROUTING -p udp --dport 8472 -j DROP');
    expect(await install('--wait', '8', 'b', 'a')).toMatchObject(
      failure(/"healthy".*probe.*Stopped at b.*To continue.*Not changed: a\n$/s),
    );
    expect(await runningNode(a)).toBe(before);
    await becomes(
      'the warnings in the journal',
      () => a.shell('journalctl -u tsflannel -p warning -o cat'),
      /^\{"level":"error".*"event":"peer-down"/m,
    );
    expect(await a.shell('journalctl -u tsflannel -p warning -o cat')).not.toContain('"level":"info"');

    await a.shell('iptables -t raw -D PREROUTING -p udp --dport 8472 -j DROP');
    expect(await install('b', 'a')).toMatchObject({ code: 0 });
    expect(await runningNode(a)).toBe(await runningNode(b));
  });

  test('stops at a host whose firewall drops only the packets of containers', async () => {
    await b.shell(
      '. /run/flannel/subnet.env; ip link add br0 up type bridge; ip address add $FLANNEL_SUBNET dev br0',
    );
    await nextRelease();
    await b.shell(
      "nft 'add table inet own; add chain inet own f { type filter hook forward priority 0; policy drop; }'",
    );
    expect(await install('--wait', '8', 'b', 'a')).toMatchObject(failure(/inet\sown.*Stopped at b/s));
    await b.shell('nft delete table inet own');
  });

  test('stops before any change while a member is too old, and upgrades hosts whose agents are all stopped', async () => {
    await a.shell(`
      sed -i 's/^  "version": .*/  "version": "1.2.0",/' /usr/local/lib/tsflannel/current/package.json
      systemctl restart tsflannel`);
    await becomes('the versions', () => b.shell('tsflannel status --all || true'), /1\.2\.0/);
    const before = await runningNode(b);
    await nextRelease();
    expect(await install('b', 'a')).toMatchObject(
      failure(/but a runs\s1\.2\.0.*Stopped at b.*Not changed: a\n$/s),
    );
    expect(await runningNode(b)).toBe(before);

    for (const root of [a, b]) await root.shell(codeBlock('upgrading.md', 'disable --now'));
    expect(await install('b', 'a')).toMatchObject({ code: 0 });
    for (const root of [a, b]) await root.shell(codeBlock('upgrading.md', 'enable --now'));
    for (const root of [a, b]) await root.shell('tsflannel status --wait healthy --timeout 60s');
    expect(await runningNode(b)).not.toBe(before);
  });

  test('sudo asks for its password on a terminal, and fails without one', async () => {
    await a.shell("echo 'alice ALL=ALL' >/etc/sudoers.d/alice");
    expect(await install('a')).toMatchObject(failure(/a password is required\nCheck failed at a/));
    expect(await uploads()).toBe('');

    const line = [...command, 'a'].map((word) => `'${word}'`).join(' ');
    const typist = `until grep -qs 'password for alice' screen; do sleep 0.1; done; echo secret`;
    const onTerminal = ['sh', '-c', `{ ${typist}; } | script --flush --return --command "${line}" screen`];
    expect(await laptop.run(onTerminal, { ...OPTIONS, cwd: directory })).toContain('The host is healthy.');
  });
});
