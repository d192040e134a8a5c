/**
 * `tsflannel uninstall` after each way of installing, on hosts with a real systemd and Docker. Each host is compared with its
 * state before the installation, also after a reboot. Only in the long run.
 */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { type RunResult, run } from '../../support/command.ts';
import { DebianRoot, PROGRAM } from '../../support/docker/debian-root.ts';
import { buildArchive, buildDeb, pack } from '../../support/docker/packages.ts';
import { becomes, eventually } from '../../support/eventually.ts';
import type { L2, Lab } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { repository } from '../../support/repository.ts';
import { testsAreSteps } from '../../support/steps.ts';

const DROP_INS = '/etc/systemd/system/docker.service.d';
const NODE = '/opt/node';
const PREAMBLE = `export PATH=$PATH:/opt/bin:${NODE}/bin TSFLANNEL_TIMEOUT=60s; cd /srv`;
const RESTART_DOCKER = 'systemctl daemon-reload; systemctl reset-failed; systemctl restart docker';
const USE_DOCKER0 = `tsflannel docker-opts --format dropin --apply; ${RESTART_DOCKER}`;

/**
 * Empty directories are left out, unless they have tsflannel's name: the installer cannot know whether it has created them.
 * /etc/netns shows the machine's other labs.
 */
const STATE = `
  find /etc /opt /usr/local /usr/bin /usr/lib/systemd /usr/lib/firewalld /usr/lib/NetworkManager /usr/lib/sysctl.d ! -type d 2>/dev/null |
    grep -v ^/etc/netns/ | sort
  find /etc /opt /usr /var/lib /run -maxdepth 4 -name '*flannel*' ! -path ${PROGRAM} | sort
  ip -brief address | awk '{ print $1, $3 }' | sed 's/ fe80.*//' | sort
  ip -4 route show table all | sed 's/ linkdown//' | sort
  ip rule
  nft list tables | grep flannel || true
  for table in filter nat raw mangle; do iptables -t $table -S; done | sort
  sysctl net.ipv4.ip_forward net.ipv4.conf.all.rp_filter net.ipv4.conf.eth0.rp_filter net.ipv6.conf.all.forwarding
  docker network ls --format '{{.Name}}'
  docker volume ls --quiet
  docker ps --all --format '{{.Names}}'
  systemctl list-units --all --plain --no-legend 'tsflannel*'`;

const directory = mkdtempSync(join(tmpdir(), 'tsflannel-uninstall-'));
afterAll(() => rmSync(directory, { recursive: true }));

let tarball: string;
let files: readonly string[];
beforeAll(async () => {
  tarball = await pack(join(directory, 'tree'));
  files = [
    await buildArchive(tarball, directory, process.arch),
    await buildDeb(tarball, directory),
    join(repository, 'deploy/install.sh'),
  ];
}, 600_000);

const sh = (root: DebianRoot, script: string): Promise<string> => root.shell(`${PREAMBLE}; ${script}`);
const trySh = (root: DebianRoot, script: string): Promise<RunResult> =>
  root.tryRun(['sh', '-ec', `${PREAMBLE}; ${script}`]);
const stateOf = async (root: DebianRoot): Promise<readonly string[]> => (await sh(root, STATE)).split('\n');
const dockerPid = (root: DebianRoot): Promise<string> => sh(root, 'systemctl show --property=MainPID docker');

/** The lines that a state has gained, and with a leading "-" those that it has lost. */
function difference(before: readonly string[], after: readonly string[]): readonly string[] {
  const lost = before.filter((line) => !after.includes(line));
  return [...after.filter((line) => !before.includes(line)), ...lost.map((line) => `-${line}`)];
}

/** The first quoted command of a message that begins with these words. */
function commandIn(message: string, start: string): string {
  const commands = [...message.matchAll(/"([^"\n]+)"/g)].map(([, command = '']) => command);
  return commands.find((command) => command.startsWith(start)) ?? expect.unreachable(message);
}

describe('tsflannel uninstall', { timeout: 600_000 }, () => {
  let archive: DebianRoot;
  let prefix: DebianRoot;
  let debian: DebianRoot;
  let npm: DebianRoot;
  const original = new Map<DebianRoot, readonly string[]>();
  const changesOn = async (root: DebianRoot): Promise<readonly string[]> =>
    difference(original.get(root) ?? [], await stateOf(root));
  const members = async (): Promise<readonly string[]> =>
    JSON.parse(await sh(archive, 'tsflannel members --json')).map(({ name }: { name: string }) => name);

  /** Each host has a volume, and a stopped container outside the cluster's networks. */
  async function boot(lab: Lab, l2: L2, name: string, number: number): Promise<DebianRoot> {
    const host = await lab.host(name, { l2, address: `10.99.1.${number}/24`, gateway: '10.99.1.1' });
    const [hidden, node] = [join(directory, name, 'hidden'), join(directory, name, 'node')];
    for (const path of [hidden, node]) mkdirSync(path, { recursive: true });
    // An empty directory hides the repository, so that nothing on this host can remove it.
    const root = await DebianRoot.on(host, { [PROGRAM]: hidden, [NODE]: node });
    for (const file of files) await root.put(file, '/srv');
    await sh(
      root,
      `sha256sum *.tar.gz >SHA256SUMS
      hostname ${name}
      rm -rf /etc/hostname /etc/resolv.conf /etc/docker /var/lib/docker /var/lib/containerd
      echo ${name} >/etc/hostname
      echo nameserver 10.99.1.1 >/etc/resolv.conf
      systemctl --quiet enable --now docker
      mkdir -p image/bin
      cp /bin/busybox image/bin/sleep
      tar -cC image bin | docker import --change 'CMD ["sleep", "9999"]' - sleeper
      docker create --name bystander --network none --volume data:/data sleeper`,
    );
    return root;
  }

  /** Expects exit code 7 and an unchanged host, and returns the message. */
  async function obstaclesOn(root: DebianRoot, state = STATE): Promise<string> {
    const before = await sh(root, state);
    const { code, stderr } = await trySh(root, 'tsflannel uninstall --yes --timeout 10s');
    expect(code, stderr).toBe(7);
    expect(await sh(root, state)).toBe(before);
    return stderr;
  }

  /** Returns the report. Expects that Docker was not restarted. */
  async function uninstall(root: DebianRoot): Promise<string> {
    const pid = await dockerPid(root);
    const report = await sh(root, 'tsflannel uninstall --yes');
    expect(await dockerPid(root)).toBe(pid);
    return report;
  }

  /** Follows the advice for docker0, and then gives it Docker's default range again, for the comparison. */
  async function moveDocker0(root: DebianRoot, report: string): Promise<void> {
    const [setting, address] = /"bip": "([^"]+)"/.exec(report) ?? expect.unreachable(report);
    const restart = `systemctl reset-failed; ${commandIn(report, 'systemctl daemon-reload &&')}`;
    await sh(root, `echo '{ ${setting} }' | install -D /dev/stdin /etc/docker/daemon.json; ${restart}`);
    expect(await sh(root, 'ip -brief address show docker0')).toContain(address);
    await sh(
      root,
      `echo '{ "bip": "172.17.0.1/16" }' >/etc/docker/daemon.json; ${RESTART_DOCKER}; rm /etc/docker/daemon.json`,
    );
  }

  testsAreSteps();
  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    archive = await boot(lab, l2, 'archive', 11);
    prefix = await boot(lab, l2, 'prefix', 12);
    debian = await boot(lab, l2, 'debian', 13);
    npm = await boot(lab, l2, 'npm', 14);
    const copyNode = `mkdir -p bin lib/node_modules; cp "$0" bin/node
      cp -R "$(dirname "$(readlink -f "$(command -v npm)")")/.." lib/node_modules/npm
      ln -s ../lib/node_modules/npm/bin/npm-cli.js bin/npm`;
    await run(['sh', '-ec', copyNode, process.execPath], { cwd: join(directory, 'npm/node') });
    for (const root of [archive, prefix, debian, npm]) original.set(root, await stateOf(root));
  });

  test('shows its plan, and changes nothing without a yes', async () => {
    await sh(archive, 'sh install.sh');
    const installed = await stateOf(archive);
    const unattended = await trySh(archive, 'tsflannel uninstall');
    expect(unattended).toMatchObject({
      code: 9,
      stderr: expect.stringContaining('remove the program from /usr/local'),
    });
    const declined = await trySh(archive, `echo no | script -qec 'tsflannel uninstall' /dev/null`);
    expect(declined).toMatchObject({ code: 9, stdout: expect.stringContaining('Type "yes"') });
    const user = await trySh(archive, 'setpriv --reuid 65534 tsflannel uninstall --yes');
    expect(user).toMatchObject({ code: 1, stderr: expect.stringContaining('needs root') });
    expect(await stateOf(archive)).toEqual(installed);
  });

  test('leaves a host that has never joined as it was', async () => {
    const report = await sh(archive, `echo yes | script -qec 'tsflannel uninstall' /dev/null`);
    expect(report).toContain('tsflannel is uninstalled.');
    expect(await changesOn(archive)).toEqual([]);
  });

  test("neither the command nor the installer deletes a user's files beside the program", async () => {
    const releases = '/usr/local/lib/tsflannel';
    await sh(archive, `mkdir -p ${releases}/2024; touch ${releases}/notes.txt; sh install.sh`);
    expect(await obstaclesOn(archive)).toContain('2024, notes.txt');

    expect(await sh(archive, 'sh install.sh --uninstall')).toContain(`Kept ${releases}`);
    expect(await sh(archive, `ls -A ${releases}; rm -r ${releases}`)).toBe('2024\nnotes.txt\n');
    expect(await changesOn(archive)).toEqual([]);
  });

  test('four installations form a cluster, two with --docker and two with docker0', async () => {
    const options = ['--global', '--ignore-scripts', '--no-audit', '--no-fund', '--prefer-offline'];
    await run(['npm', 'install', ...options, '--prefix', join(directory, 'npm/node'), tarball], {
      timeoutMs: 240_000,
    });
    await sh(archive, 'sh install.sh; tsflannel init --docker; tsflannel network create shop');
    const { token } = JSON.parse(await sh(archive, 'tsflannel token create --role learner --json'));
    const joining = `tsflannel join ${token} 10.99.1.11`;
    await sh(prefix, `sh install.sh --prefix /opt; ${joining} --detach; ${USE_DOCKER0}`);
    await sh(debian, `dpkg --install tsflannel_*.deb; ${joining} --docker`);
    await sh(npm, `tsflannel service install; ${joining} --detach; ${USE_DOCKER0}`);
    for (const root of [archive, prefix, debian, npm])
      await eventually('the host has the network shop', () => sh(root, 'docker network inspect shop'));
    await sh(archive, 'tsflannel status --wait healthy');
  });

  test('one error names all obstacles, and their steps remove them', async () => {
    const unit = '/etc/systemd/system/tsflannel.service';
    const timer = '/etc/systemd/system/tsflannel-join';
    await sh(
      prefix,
      `docker create --name stopped sleeper
      docker run --detach --name running --network shop sleeper
      mkdir -p /var/lib/tsflannel-spread/visits /var/lib/tsflannel-spread/failed
      touch /var/lib/tsflannel-spread/visits/placement.json
      printf '[Service]\nEnvironmentFile=/run/flannel/subnet.env\n' >${DROP_INS}/mine.conf
      echo '# mine' >>${unit}
      touch /opt/lib/tsflannel/notes.txt
      printf '[Service]\nExecStart=/bin/true\n' >${timer}.service
      printf '[Timer]\nOnActiveSec=1h\n[Install]\nWantedBy=timers.target\n' >${timer}.timer
      systemctl --quiet enable --now tsflannel-join.timer
      tsflannel status --wait healthy || true`,
    );
    const message = await obstaclesOn(prefix);
    for (const part of [
      '7 obstacles',
      'notes.txt',
      'subnet: stopped.',
      'shop: running.',
      'project visits',
      'mine.conf',
      unit,
    ])
      expect(message).toContain(part);
    expect(await members()).toContain('prefix');

    await sh(
      prefix,
      `${commandIn(message, 'docker rm').replace('NAME', 'stopped running')}
      ${commandIn(message, 'rm -r')}
      rm ${DROP_INS}/mine.conf
      mv ${unit} /opt/lib/tsflannel/notes.txt /root
      ${commandIn(message, 'systemctl disable')}
      ${commandIn(message, 'tsflannel service install')}`,
    );
    expect(await trySh(prefix, 'tsflannel uninstall')).toMatchObject({ code: 9 });
    await sh(prefix, `rm ${timer}.*; systemctl daemon-reload`);
  });

  test('a stopped Docker is an obstacle, and is not started', async () => {
    await sh(prefix, 'systemctl stop docker.service');
    const message = await obstaclesOn(prefix, 'systemctl is-active docker.socket docker tsflannel || true');
    await sh(prefix, `systemctl reset-failed; ${commandIn(message, 'systemctl start')}`);
  });

  test('a frozen Docker is an obstacle', async () => {
    const signal = (name: string): Promise<string> =>
      sh(prefix, `systemctl kill --kill-who=main --signal=${name} docker`);
    await signal('STOP');
    expect(await obstaclesOn(prefix, 'ls /var/lib/tsflannel/cluster.json')).toContain(
      'Docker is not responding',
    );
    await signal('CONT');
  });

  test('a host that cannot leave stays a member', async () => {
    const membership =
      'ls /var/lib/tsflannel/cluster.json; systemctl is-enabled tsflannel; docker network ls';
    expect(await obstaclesOn(archive, membership)).toContain('uninstall the learners first');

    await sh(archive, 'systemctl stop tsflannel');
    const stopped = await obstaclesOn(archive, membership);
    await eventually('the learner has lost its leader', async () =>
      expect((await trySh(prefix, 'tsflannel uninstall --timeout 5s')).stderr).toContain(
        'cannot leave its cluster',
      ),
    );
    await obstaclesOn(prefix, membership);
    await sh(archive, commandIn(stopped, 'systemctl'));
    await sh(prefix, 'tsflannel status --wait healthy');
  });

  test("npm: leaves the cluster, keeps edited files, cleans a saved ruleset, and names docker0 and npm's command", async () => {
    const edited = ['/etc/default/tsflannel', `${DROP_INS}/tsflannel.conf`];
    await sh(npm, `echo '# mine' | tee -a ${edited.join(' ')}; iptables-save >/etc/iptables.rules`);
    const report = await uninstall(npm);
    expect(report).toContain('npm has left the cluster.');
    await becomes('the members', async () => (await members()).includes('npm'), false);
    expect(JSON.parse(await sh(npm, 'tsflannel uninstall --yes --json'))).toMatchObject({ changed: false });

    expect(report).toContain("Removed tsflannel's firewall rules from /etc/iptables.rules");
    await sh(npm, `${commandIn(report, 'npm uninstall')}; ! grep -i tsflannel /etc/iptables.rules`);
    await sh(npm, RESTART_DOCKER);
    for (const path of edited) expect(report).toContain(`Kept ${path}`);
    await sh(
      npm,
      `rm /etc/iptables.rules /etc/.iptables.rules.bak.* ${edited.join(' ')} /run/tsflannel-docker.env`,
    );
    await moveDocker0(npm, report);
    expect(await changesOn(npm)).toEqual([]);
  });

  test('Debian: the filter that restricts forwarding stays, also through "apt purge"', async () => {
    // At a boot the agent turns forwarding on. The bridge stands for that of a virtual machine.
    await debian.powerCycle();
    await sh(debian, 'ip link add virbr0 up type bridge; ip address add 192.168.122.1/24 dev virbr0');
    await sh(debian, 'tsflannel status --wait healthy');
    const report = await uninstall(debian);
    expect(report).toContain('IPv4 forwarding stays on');
    const routingFilter = (): Promise<string> => sh(debian, 'iptables -S | grep TSFLANNEL-ROUTING');
    const filter = await routingFilter();

    await sh(
      debian,
      `mkdir /run/flannel; echo K3S=1 >/run/flannel/subnet.env; ${commandIn(report, 'apt purge')} --yes`,
    );
    expect(await routingFilter()).toBe(filter);
    expect(await sh(debian, 'cat /run/flannel/subnet.env')).toBe('K3S=1\n');
    await becomes('the members', async () => (await members()).includes('debian'), false);
  });

  /**
   * Kills the command at its first call of a tool, then at its second, and so on. The last run gets
   * a SIGINT while it removes the program. Returns what the runs have printed.
   */
  async function uninstallWithInterruptions(root: DebianRoot): Promise<string> {
    await sh(
      root,
      `mkdir -p tools
      cat >tools/tool <<'END'
#!/bin/sh
echo >>/srv/calls
PATH=\${PATH#*:}
if [ "$(wc -l </srv/calls)" -ge "$KILL_AT" ]; then kill -KILL "$PPID"; exit 1; fi
exec "\${0##*/}" "$@"
END
      printf '#!/bin/sh\nkill -INT 0\nexec /bin/mv "$@"\n' >tools/mv
      chmod +x tools/*
      for name in systemctl nft iptables-save iptables-restore; do ln -sf tool tools/$name; done`,
    );
    const printed = new Set<string>();
    for (let call = 1; ; call++) {
      const command = `: >calls; KILL_AT=${call} PATH=/srv/tools:$PATH setsid --wait tsflannel uninstall --yes`;
      const { code, stdout, stderr } = await trySh(root, `${command} || exit $?`);
      printed.add(stderr).add(stdout);
      if (code === 0) break;
      expect(code, stderr).toBe(137);
    }
    expect(printed.size).toBeGreaterThan(4);
    return [...printed].join('');
  }

  test('another prefix: a member completes after any number of interruptions', async () => {
    const pid = await dockerPid(prefix);
    const output = await uninstallWithInterruptions(prefix);
    expect(await dockerPid(prefix)).toBe(pid);
    expect(output).toMatch(/docker0 keeps 10\.5\.\d+\.0\/24/);
    await becomes('the members', members, ['archive']);

    await sh(prefix, `${RESTART_DOCKER}; ip -brief address show docker0 | grep -F 10.5.`);
    await moveDocker0(prefix, output);
    expect(await changesOn(prefix)).toEqual([]);
  });

  test('the archive: the last host deletes the cluster, also with interruptions', async () => {
    const pid = await dockerPid(archive);
    expect(await uninstallWithInterruptions(archive)).toContain('delete the cluster');
    expect(await dockerPid(archive)).toBe(pid);
    expect(await changesOn(archive)).toEqual([]);
  });

  test('the ingress filter stays with its boot drop-in, and the printed step removes both', async () => {
    // These two lines imitate a firewalld whose policy opens Docker's bridges to any sender.
    await sh(
      archive,
      `ln -s imitated /run/systemd/units/invocation:firewalld.service
      nft 'add table inet firewalld; add chain inet firewalld filter_FWD_policy_tsflannel'
      sh install.sh
      tsflannel init --docker`,
    );
    const report = await uninstall(archive);
    expect(report).not.toContain('"tsflannel ');
    await sh(archive, 'nft list table ip tsflannel');
    await archive.powerCycle();
    await sh(archive, 'nft list table ip tsflannel');

    await sh(archive, `${commandIn(report, 'rm ')}; ${RESTART_DOCKER}`);
    expect((await changesOn(archive)).filter((line) => line.startsWith('table'))).toEqual([]);
  });

  test('after a reboot, all hosts are as they were before the installation', async () => {
    for (const root of [archive, prefix, debian, npm]) {
      await root.powerCycle();
      expect(await changesOn(root), root.host.name).toEqual([]);
    }
  });
});
