/** A member whose administrator has saved all rules with `nft list ruleset` or iptables-save, and loads them again. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { savedRulesetNote } from '../../../src/linux/firewall/saved-ruleset-text.ts';
import { becomes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { configFile, DUAL_STACK } from '../../support/lab/cluster.ts';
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

  test.each([
    ['iptables-nft-save', 'iptables-restore --test'],
    ['ip6tables-nft-save', 'ip6tables-restore --test'],
    ['(echo flush ruleset; nft list ruleset)', 'nft --check --file'],
  ])(
    'the advice for the output of %s saves only the other rules, in a file that loads',
    async (save, check) => {
      const path = join(host.directory, 'saved');
      await shell(`${save} >${path}`);

      const [, command = ''] = savedRulesetNote(path, readFileSync(path, 'utf8'))?.split('\n') ?? [];
      expect(command).toContain(save);
      await shell(`${command}; ${check} ${path}`);

      const saved = readFileSync(path, 'utf8');
      expect(saved).not.toMatch(/tsflannel|tsf-/i);
      expect(saved).toMatch(/state invalid.* drop/i);
    },
  );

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
});
