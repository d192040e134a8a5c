/** Native nftables rules in the tables of iptables, which iptables-save misprints or cannot parse. */
import { describe, expect, onTestFinished, test } from 'vitest';
import { evaluatePacket } from '../../../src/dataplane/firewall/inspection/evaluator.ts';
import type { Packet } from '../../../src/dataplane/firewall/inspection/packet-match.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { Exec } from '../../../src/linux/firewall/exec.ts';
import { NO_CHAINS, rulesOf, transaction } from '../../../src/linux/firewall/iptables/iptables-text.ts';
import { runRestore } from '../../../src/linux/firewall/iptables/iptables-tool.ts';
import { RulesReader } from '../../../src/linux/firewall/read/rules-reader.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { DEBIAN_RELEASES, writeTools } from '../../support/lab/firewall-tools.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { runTool, toolsOf } from '../../support/lab/lab-firewall.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const PACKET: Packet = {
  src: toIp('10.8.0.2'),
  dst: toIp('10.5.1.2'),
  in: 'wg0',
  out: 'docker0',
  protocol: 'tcp',
  port: 80,
  state: 'new',
};
const VERDICTS = {
  'ip saddr @admins accept; drop': 'unsure',
  'ip saddr @admins drop': 'unsure',
  'ip saddr { 10.8.0.2, 10.8.0.9 } accept; drop': 'pass',
  'tcp dport { 22, 23 } drop': 'pass',
  'iifname vmap { wg0 : drop, eth0 : accept }': 'drop',
  'ip saddr 10.8.0.1-10.8.0.9 drop': 'drop',
  'iifname != wg0 iifname != eth0 drop': 'pass',
  'tcp dport != 80 tcp dport != 22 drop': 'pass',
  'meta l4proto != tcp meta l4proto != udp drop': 'pass',
  // The interface of this index has been deleted.
  'iif 77 accept; drop': 'drop',
  'oif 77 drop': 'pass',
  'tcp dport & 255 == 80 drop': 'unsure',
  '@ih,0,8 3 drop': 'unsure',
  'tcp window 1 drop': 'unsure',
  'meta mark set mark and 0xff00ffff xor 0x40000; tcp dport { 22, 23 } drop': 'pass',
  'ether saddr 02:00:00:00:00:01 drop': 'unsure',
  // iptables crashes on the first of these, and prints the second.
  'tcp dport 22 tcp flags != syn drop; iifname wg0 drop': 'drop',
  'tcp dport 22 tcp flags & (syn | ack) != syn drop; iifname wg0 drop': 'drop',
};

/** The rules of FORWARD in the default variant of iptables. */
async function forwardRules(reader: RulesReader): Promise<readonly string[]> {
  const filter = (await reader.iptables(4)).tables.get('filter') ?? NO_CHAINS;
  return rulesOf(filter, 'FORWARD').map((rule) => rule.slice('-A FORWARD '.length));
}

let lab: Lab;
let hosts = 0;
useLab(async (built) => {
  lab = built;
});

describe.each(DEBIAN_RELEASES)('with the tools of %s', (release) => {
  async function createHost(variant: 'nft' | 'legacy' = 'nft') {
    const host = await lab.namespace(`h${++hosts}`);
    host.useTools(`${lab.directory}/tools-${hosts}`);
    writeTools(host.tools, { release });
    const watch = inNamespace(host.netns, () => RulesetWatch.open());
    onTestFinished(() => watch.close());

    const load = (rules: string): Promise<string> =>
      runTool(
        host,
        `nft flush ruleset; table ip filter { set admins { type ipv4_addr; }; chain DOCKER { }; chain FORWARD { type filter hook forward priority 0; ${rules}; }; }`,
      );
    const run = toolsOf(host, variant);
    return { host, watch, load, run, reader: new RulesReader(run, watch) };
  }

  test('a native rule is evaluated as nft lists it', async () => {
    const { load, reader } = await createHost();
    for (const [rules, verdict] of Object.entries(VERDICTS)) {
      await load(rules);
      expect.soft(evaluatePacket(await reader.read(4), ['forward'], PACKET).verdict, rules).toBe(verdict);
    }
  });

  test("a negated test of ICMP's type stays negated, and an interface's index keeps its name", async () => {
    const { load, reader } = await createHost();
    await load('icmp type != echo-request drop; icmp type echo-reply drop; iif lo accept');
    expect(await forwardRules(reader)).toEqual([
      '-m nft --nft "icmp type != echo-request" -j DROP',
      '-p icmp -m icmp --icmp-type 0 -j DROP',
      '-i lo -j ACCEPT',
    ]);
  });

  test('the ports and marks that iptables 1.8.7 leaves out are taken from nft', async () => {
    const { host, watch, load } = await createHost();
    const tools = toolsOf(host, 'nft');
    const asOld: Exec = async (argv, input) => {
      const result = await tools(argv, input);
      const stdout = result.stdout
        .replace(/v1\.8\.\d+/g, 'v1.8.7')
        .replace(/ -m (tcp|mark|ttl) .*(?= -j)/g, '');
      return argv[0] === 'nft' ? result : { ...result, stdout };
    };
    await load(
      'tcp dport 80 accept; meta mark 1 accept; ip ttl 1 accept; iifname a ip saddr 10.0.0.0/8 drop',
    );

    expect(await forwardRules(new RulesReader(asOld, watch))).toEqual([
      '-p tcp -m tcp --dport 80 -j ACCEPT',
      '-m nft --nft "meta mark 0x00000001" -j ACCEPT',
      '-m nft --nft "ip ttl 1" -j ACCEPT',
      '-s 10.0.0.0/8 -i a -j DROP',
    ]);
  });

  test("none of iptables' own rules counts as misprinted", async () => {
    const { watch, run } = await createHost();
    const rules = [
      '-i a+ ! -o b -p tcp --sport 1:9 ! --dport 20:30 --syn -j DROP',
      '-p udp --sport 53 --dport 53 -j DROP',
      '-p tcp --dport 1024: ! --syn -j DROP',
      '-p udp -m multiport --dports 1,2 -m mark --mark 1/3 -m limit --limit 1/s -j MARK --set-mark 1',
    ];
    const ofFamily = [
      [4, 'iptables', '-s 10.0.0.0/9 ! -d 10.0.0.1 ! -f -p icmp --icmp-type 3/4 -m ttl --ttl-gt 3'],
      [6, 'ip6tables', '-s fd00::/9 ! -d fd00::1 -p icmpv6 --icmpv6-type 1/4 -m hl --hl-lt 3'],
    ] as const;
    for (const [family, tool, own] of ofFamily) {
      await runRestore(
        run,
        tool,
        transaction(
          'filter',
          [...rules, own].map((rule) => `-A FORWARD ${rule}`),
        ),
      );
      expect(await watch.misprints(family, 'filter', false)).toEqual(new Map());
    }
  });

  test('a native rule does not replace the rule of iptables-legacy in the same place', async () => {
    const { host, load, reader } = await createHost('legacy');
    await load('ip saddr @admins accept');
    await runTool(host, 'iptables-legacy --wait -A FORWARD -j DROP');
    expect(await forwardRules(reader)).toEqual(['-j DROP']);
  });

  test.each(['ether saddr 02:00:00:00:00:01', 'tcp flags != syn'])(
    'jumps behind the native test "%s" are moved',
    async (native) => {
      const { load, run, reader } = await createHost();
      await load(`${native} jump DOCKER; jump DOCKER; jump DOCKER; iifname a drop`);
      await runRestore(
        run,
        'iptables',
        transaction(
          'filter',
          ['-D', '-D', '-A'].map((verb) => `${verb} FORWARD -j DOCKER`),
        ),
      );
      expect(await forwardRules(reader)).toEqual([
        `-m nft --nft "${native}" -j DOCKER`,
        '-i a -j DROP',
        '-j DOCKER',
      ]);
    },
  );
});
