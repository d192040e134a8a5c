/** A member whose administrator has saved all rules with `nft list ruleset` or iptables-save, and loads them again. */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { becomes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { configFile, DUAL_STACK, fourHosts } from '../../support/lab/cluster.ts';
import { DEBIAN_RELEASES } from '../../support/lab/firewall-tools.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const RELEASES = process.env['TSFLANNEL_TEST_LONG'] === '1' ? DEBIAN_RELEASES : (['trixie'] as const);
const TOOLS = ['iptables', 'ip6tables'];

/** The rules of an administrator and of Docker. iptables cannot list the built-in chains once nft has restored them. */
const FOREIGN_RULES = `*raw
-A PREROUTING -p udp --dport 123 -j CT --notrack
COMMIT
*mangle
-A OUTPUT -m owner --uid-owner 1000 -j MARK --set-mark 1
COMMIT
*filter
:DOCKER - [0:0]
-A INPUT -m conntrack --ctstate INVALID -j DROP
-A FORWARD -i tailscale0 -j MARK --set-xmark 0x40000/0xff0000
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o docker0 -j DOCKER
-A DOCKER ! -i tsfl0 -o tsfl0 -j ACCEPT
COMMIT
`;

/** Runs a command in whose /etc the host's folder `etc` appears, and which writes only there. Resolves to its output. */
async function withOwnEtc(agent: Agent, ...args: string[]): Promise<string> {
  const { host } = agent;
  mkdirSync(join(host.directory, 'etc-work'), { recursive: true });
  const mount =
    'mount -t overlay none -o "lowerdir=/etc,upperdir=$0/etc,workdir=$0/etc-work" /etc && exec "$@"';
  const { stdout, stderr } = await host.tryRun(
    ['unshare', '--mount', 'sh', '-c', mount, host.directory, ...agent.commandLine(args)],
    { env: agent.env },
  );
  return (stdout + stderr).replace(/\s+/g, ' ');
}

describe.each(RELEASES)('with the tools of Debian %s', (tools) => {
  let host: Host;
  let agent: Agent;

  useLab(async (lab) => {
    host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24', tools });
    await host.ip('address add 2001:db8:1::11/64 dev eth0');
    for (const tool of TOOLS) await host.run([`${tool}-restore`], { input: FOREIGN_RULES });

    agent = new Agent(host);
    await agent.init(['--iface', 'eth0', '--config', configFile(host, DUAL_STACK)]);
  });

  const shell = (line: string): Promise<string> => host.run(['sh', '-ec', line]);
  const ownChains = (): Promise<string> =>
    shell(TOOLS.map((tool) => `${tool} -S TSFLANNEL-FORWARD; ${tool} -S TSFLANNEL-ROUTING`).join('\n'));

  const etc = (name: string): string => join(host.directory, 'etc', name);
  const read = (name: string): string => readFileSync(etc(name), 'utf8');
  const SAVED = {
    'iptables/rules.v4': 'iptables-save',
    'iptables/rules.v6': 'ip6tables-save --counters',
    'nftables.conf': 'echo flush ruleset; nft --handle list ruleset',
  };

  test('what the administrator saves loads at the next boot, and doctor leaves it alone', async () => {
    mkdirSync(etc('iptables'), { recursive: true });
    await becomes('the tables', () => shell('nft list tables'), /tsflannel-names/);
    for (const [name, save] of Object.entries(SAVED)) writeFileSync(etc(name), await shell(save));

    await host.run(['unshare', '--net', 'nft', '-f', etc('nftables.conf')]);
    expect(await withOwnEtc(agent, 'doctor', '--fix')).not.toContain('/etc/');
    for (const name of Object.keys(SAVED)) expect(read(name)).toContain('TSFLANNEL-FORWARD');
  });

  test('doctor and an upgrade name a file that does not load because of tsflannel, and doctor --fix repairs only that', async () => {
    const mine = 'table inet mine {\n\tchain input {\n\t\ttcp dport 5432 drop\n\t}\n}\n';
    // As nft 1.0.2 has listed the DNS table of 2.0.0.
    writeFileSync(
      etc('firewall.nft'),
      `${mine}table ip tsflannel-names {\n\tset tsf-types {\n\t\ttype 0\n\t}\n}\n`,
    );
    for (const command of [['doctor'], ['service', 'install', '--packaged']])
      expect(await withOwnEtc(agent, ...command)).toMatch(
        /\/etc\/firewall\.nft does not load .*tsflannel doctor --fix/,
      );

    expect(await withOwnEtc(agent, 'doctor', '--fix')).toContain(
      "Removed tsflannel's firewall rules from /etc/firewall.nft",
    );
    expect(read('firewall.nft')).toBe(mine);
    expect(read('nftables.conf')).toContain('TSFLANNEL-FORWARD');
    expect(await withOwnEtc(agent, 'doctor')).not.toContain('does not load');
  });

  test('an agent that starts on a restored ruleset rewrites its chains, and reports nothing', async () => {
    const before = await ownChains();
    await agent.stop();
    await host.run(['nft', '-f', '-'], { input: `flush ruleset\n${await shell('nft list ruleset')}` });
    expect(await shell('! iptables-save 2>&1')).toContain('Parsing nftables rule failed');
    expect(await shell('iptables-save -t filter')).toContain("`filter' is incompatible");
    const forward = await shell('nft --stateless list chain ip filter FORWARD');

    await agent.agent();
    await becomes('the chains', ownChains, before);
    await agent.reportsOnly([]);
    await becomes('the findings', async () => (await agent.doctor()).problems, []);
    expect(await shell('nft --stateless list chain ip filter FORWARD')).toBe(forward);
  });

  test('it then follows a change of the cluster', async () => {
    await agent.json(['config', 'set', 'AllowedSources=192.168.7.0/24', '--yes']);
    await becomes('the chains', ownChains, /-s 192\.168\.7\.0\/24/);
  });

  test("down removes the accepts, and keeps Docker's unprotected network closed", async () => {
    await agent.json(['down', '--yes']);

    const rules = await shell('nft list ruleset');
    expect(rules).not.toContain('TSFLANNEL-FORWARD');
    expect(rules).toMatch(/^table ip tsflannel \{.*"tsfl0"/ms);
  });

  test.each([['down --yes'], ['service uninstall --saved-rulesets']])(
    '%s only names the files',
    async (command) => {
      const said = await withOwnEtc(agent, ...command.split(' '));
      for (const name of Object.keys(SAVED)) {
        expect(said).toContain(`/etc/${name} contains tsflannel's firewall rules`);
        expect(read(name)).toContain('TSFLANNEL-FORWARD');
      }
    },
  );

  test("down --purge takes tsflannel's rules out of the files, and keeps the others", async () => {
    const said = await withOwnEtc(agent, 'down', '--purge', '--yes');
    for (const name of Object.keys(SAVED)) {
      expect(said).toContain(
        `Removed tsflannel's firewall rules from /etc/${name}, and kept the original as`,
      );
      expect(read(name)).not.toMatch(/tsflannel|tsf-/i);
      expect(read(name)).toMatch(/state invalid.* drop/i);
    }
  });
});

describe('a host that leaves', () => {
  let agent: Agent;
  useLab(async (lab) => {
    const { a, b } = await fourHosts(lab);
    const { token } = await new Agent(a).init();
    agent = new Agent(b);
    await agent.join(token, [a.address]);
  });

  test("takes tsflannel's rules out of the saved ruleset", async () => {
    const path = join(agent.host.directory, 'etc/nftables.conf');
    await agent.host.run(['nft', 'table inet mine { chain input { tcp dport 5432 drop; }; }']);
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, await agent.host.run(['nft', 'list ruleset']));

    expect(await withOwnEtc(agent, 'leave', '--yes')).toContain('rules from /etc/nftables.conf');
    const saved = readFileSync(path, 'utf8');
    expect(saved).not.toMatch(/tsflannel|tsf-/i);
    expect(saved).toContain('tcp dport 5432 drop');
  });
});
