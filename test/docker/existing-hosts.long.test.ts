/**
 * Takes hosts that were in use before tsflannel through its installation, an upgrade, reboots and its
 * removal. After each step they are compared with their first record, and only differences that the manual
 * lists pass. Only in the long run.
 */
import { describe, expect, test } from 'vitest';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { statusProblems } from '../support/docker/printed-advice.ts';
import { becomes, eventually, until } from '../support/eventually.ts';
import { difference } from '../support/lab/host-state.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { VPN_RANGE } from '../support/lab/vpn-client.ts';
import { readPage } from '../support/manual/manual.ts';
import { dropInLine, initAndJoins } from '../support/manual/readme.ts';
import { OLDEST_SUPPORTED } from '../support/releases/releases.ts';
import { buildSite, type ExistingHost, runServer, type Site } from './existing-hosts/hosts.ts';
import { installRelease, installThisBuild, uninstall } from './existing-hosts/install.ts';
import { interruptions, recordSite, type SiteRecord } from './existing-hosts/record.ts';
import { CLOSED, OPENED, unexplained } from './plain-host/differences.ts';

const THIS_BUILD = 'this build';
const PREAMBLE = 'exec 2>&1; export TSFLANNEL_TIMEOUT=120s';
/** The time in which the hosts must match a record. One record takes ten seconds. */
const SETTLE_MS = 120_000;

/** The changes of addresses that host.md lists, by interface. */
const ON_MEMBER = {
  lo: /^\+ \S+ lo has the address 10\.5\.\d+\.0\/32$/,
  'flannel.1': /^\+ \S+ flannel\.1 has the address 10\.5\.\d+\.0\/32$/,
  docker0:
    /^(- \S+ docker0 has the address 172\.17\.0\.1\/16|\+ \S+ docker0 has the address 10\.5\.\d+\.1\/24)$/,
};
const AFTER_REMOVAL = /^[-+] \S+ docker0 has the address (?!10\.5\.)/;

/** What the gateway's client must not reach: host-b by the direct path, and host-c through VXLAN. */
const PAST_THE_GATEWAY = ['host-b', 'host-c'].map(
  (host) => `VPN client -> web on ${host}, unpublished port (IPv4)`,
);

const HOSTS = ['host-a', 'host-b', 'host-c'];

test('host.md lists the interfaces whose addresses may change', () => {
  for (const name of Object.keys(ON_MEMBER))
    expect(readPage('../reference/host.md')).toContain(`\n| \`${name}\` |`);
});

describe.each([THIS_BUILD, OLDEST_SUPPORTED])('hosts that begin with %s', { timeout: 600_000 }, (first) => {
  let site: Site;
  let baseline: SiteRecord;

  useLab(async (lab) => {
    site = await buildSite(lab);
  });

  const onEach = <T>(action: (host: ExistingHost) => Promise<T>): Promise<readonly T[]> =>
    Promise.all(site.hosts.map(action));
  const type = (root: DebianRoot, lines: string): Promise<string> => root.shell(`${PREAMBLE}\n${lines}`);

  /** Waits until each port of each container responds on its own host. */
  async function serversRun({ root, web, db }: ExistingHost): Promise<void> {
    for (const { name, published, unpublished } of [web, db]) {
      const connect = `for port in ${published} ${unpublished}; do /busybox nc 127.0.0.1 $port; done`;
      await eventually(`${name} on ${root.host.name}`, () =>
        root.run(['docker', 'exec', name, '/busybox', 'sh', '-ec', connect]),
      );
    }
  }

  async function reboot(): Promise<void> {
    await onEach(({ root }) => root.cutPower());
    await onEach(({ root }) => root.boot());
    await onEach(serversRun);
  }

  async function withoutInterruption(step: (root: DebianRoot) => Promise<unknown>): Promise<void> {
    const before = await onEach(interruptions);
    for (const { root } of site.hosts) await step(root);
    expect(await onEach(interruptions)).toEqual(before);
  }

  /** Compares at once, because nothing may be open or cut off for a while. */
  async function expectUnchanged(listed?: RegExp): Promise<void> {
    const { interfaces, connections } = await recordSite(site);
    expect({
      interfaces: difference(baseline.interfaces, interfaces).filter((line) => !listed?.test(line)),
      opened: unexplained(connections, baseline.connections, []),
      closed: unexplained(baseline.connections, connections, []),
    }).toEqual({ interfaces: [], opened: [], closed: [] });
  }

  /** Waits for the paths between the hosts. */
  function connectedRecord(): Promise<SiteRecord> {
    const wanted = HOSTS.flatMap((from) =>
      HOSTS.map((to) => `web on ${from} -> web on ${to}, unpublished port (IPv4)`),
    );
    const read = async (): Promise<SiteRecord> => {
      const record = await recordSite(site);
      expect(wanted.filter((name) => !record.connections.has(name))).toEqual([]);
      return record;
    };
    return eventually('the containers on docker0 reach each other', read, SETTLE_MS);
  }

  async function expectHealthyMembers(): Promise<void> {
    await onEach(({ root }) => becomes(`the problems of ${root.host.name}`, () => statusProblems(root), []));

    const { interfaces, connections } = await connectedRecord();
    const isListed = (line: string): boolean => Object.values(ON_MEMBER).some((change) => change.test(line));
    expect({
      interfaces: difference(baseline.interfaces, interfaces).filter((line) => !isListed(line)),
      opened: unexplained(connections, baseline.connections, OPENED),
      closed: unexplained(baseline.connections, connections, CLOSED),
    }).toEqual({ interfaces: [], opened: [], closed: [] });
  }

  test('the hosts boot with their profiles, rules and containers', async () => {
    await reboot();
    await onEach(({ root }) =>
      becomes(
        'docker0',
        () => root.shell('nmcli --get-values GENERAL.STATE device show docker0'),
        '100 (connected)\n',
      ),
    );

    baseline = await recordSite(site);
    const reached = [...baseline.connections.keys()];
    expect(reached).toContain('VPN client -> host-c, port 8030 (IPv4)');
    expect(reached).toContain('db on host-b -> router (IPv4)');
    expect(reached.filter((name) => /^(router|VPN client) .*(unpublished|7001)/.test(name))).toEqual([]);
  });

  test('the installation changes nothing', async () => {
    await withoutInterruption((root) =>
      first === THIS_BUILD ? installThisBuild(root) : installRelease(root, first),
    );
    await expectUnchanged();
  });

  test("the README's commands connect the containers", async () => {
    let token = '';
    for (const { host, line } of initAndJoins()) {
      const { root } = site.hosts.find((each) => each.root.host.name === host) as ExistingHost;
      const output = await type(root, line.replace('TOKEN', token));
      token ||= /tsf1\.\S+/.exec(output)?.[0] ?? '';
    }
    await onEach(({ root }) => type(root, dropInLine()));
    await onEach(serversRun);

    await expectHealthyMembers();
  });

  test("the administrator saves the rules again, with tsflannel's", async () => {
    await onEach(({ root, rules }) => root.shell(`${rules.save}; grep -qi tsflannel ${rules.file}`));
  });

  if (first !== THIS_BUILD)
    test('the upgrade interrupts nothing', async () => {
      await withoutInterruption(async (root) =>
        expect(await installThisBuild(root)).not.toContain('NetworkManager was not'),
      );
      await expectHealthyMembers();
    });

  test('a reboot of all hosts changes nothing', async () => {
    await reboot();
    await expectHealthyMembers();
  });

  test("the status of Docker's unit shows no alarm", async () => {
    for (const status of await onEach(({ root }) => root.shell('systemctl status --full --lines 0 docker')))
      expect(status).not.toMatch(/timed out|Cannot/);
  });

  if (first === THIS_BUILD) {
    test("the gateway's client stays out while the agents are stopped", async () => {
      await onEach(({ root }) => root.shell('systemctl stop tsflannel'));
      expect(unexplained((await connectedRecord()).connections, baseline.connections, OPENED)).toEqual([]);
      await onEach(({ root }) => root.shell('systemctl start tsflannel'));
    });

    test('doctor names the gateway alone, and AllowedSources admits its client', async () => {
      const reports = await onEach(({ root }) => type(root, 'tsflannel doctor || true'));
      expect(reports.map((report) => report.includes('AllowedSources'))).toEqual([true, false, false]);

      const [{ root }] = site.hosts;
      await type(root, `tsflannel config set 'AllowedSources=["${VPN_RANGE}"]' --yes`);
      const isAdmitted = async (): Promise<boolean> => {
        const { connections } = await recordSite(site);
        return PAST_THE_GATEWAY.every((name) => connections.has(name));
      };
      await until('the client reaches the containers', isAdmitted, SETTLE_MS);
    });
  }

  /** Follows removing.md, and the advice that the commands print. */
  async function remove({ root, rules, web }: ExistingHost, leave: string): Promise<void> {
    const left = await type(root, `docker rm --force web; ${leave}`);
    const [bip] = /"bip": "[^"]+"/.exec(left) ?? [];
    await type(
      root,
      `echo '{ ${bip} }' | install -D -m 644 /dev/stdin /etc/docker/daemon.json
      systemctl daemon-reload
      docker stop db
      systemctl restart docker`,
    );
    await runServer(root, web);

    expect(left).toContain(`Removed tsflannel's firewall rules from ${rules.file}`);
    for (const output of [await type(root, 'tsflannel down --purge --yes'), await uninstall(root)])
      expect(output).not.toContain(rules.file);
    expect(await root.shell(`cat ${rules.file}`)).not.toMatch(/tsflannel/i);
  }

  test('after the removal, the hosts are as they were', async () => {
    const [a, b, c] = site.hosts;
    for (const host of [c, b]) await remove(host, 'tsflannel leave --yes');
    await remove(a, 'tsflannel down --purge --yes');

    await onEach(serversRun);
    await expectUnchanged(AFTER_REMOVAL);
  });

  test("they stay so after a reboot, without any of tsflannel's rules or settings", async () => {
    await reboot();
    await expectUnchanged(AFTER_REMOVAL);

    const remains = await onEach(({ root }) =>
      root.shell('nft list ruleset; NetworkManager --print-config; systemctl cat docker'),
    );
    for (const text of remains) expect(text).not.toMatch(/tsflannel/i);
  });
});
