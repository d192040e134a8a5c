/** Repeated reads of other programs' rules on a real kernel. */
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { evaluatePacket } from '../../../src/dataplane/firewall/inspection/evaluator.ts';
import type { Packet } from '../../../src/dataplane/firewall/inspection/packet-match.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { RulesReader } from '../../../src/linux/firewall/read/rules-reader.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { DEBIAN_RELEASES, writeTools } from '../../support/lab/firewall-tools.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { runTool, toolsOf } from '../../support/lab/lab-firewall.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const PACKET: Packet = {
  src: toIp('10.5.2.2'),
  dst: toIp('10.5.1.2'),
  in: 'eth0',
  out: 'docker0',
  protocol: 'tcp',
  port: 80,
  state: 'new',
};

function nativeDrop(table: string, chain: string, rule = 'drop'): string {
  return `nft table ${table} { chain ${chain} { type filter hook forward priority -150; ${rule}; }; }`;
}

let lab: Lab;
useLab(async (built) => {
  lab = built;
});

describe.each(DEBIAN_RELEASES)('with the tools of %s', (release) => {
  let hosts = 0;

  /** Returns a function that changes rules, and then says which tools a reading starts and what it finds. */
  async function createReader(variant: 'nft' | 'legacy' = 'nft') {
    const host = await lab.namespace(`${release}${++hosts}`);
    host.useTools(`${lab.directory}/tools-of-${release}-${hosts}`);
    writeTools(host.tools, { release });
    const watch = inNamespace(host.netns, () => RulesetWatch.open());
    onTestFinished(() => watch.close());
    const exec = vi.fn(toolsOf(host, variant));
    const reader = new RulesReader(exec, watch);

    return async (command: string) => {
      await runTool(host, command);
      exec.mockClear();
      const { rule } = evaluatePacket(await reader.read(4), ['prerouting', 'forward'], PACKET);
      const listings = exec.mock.calls
        .map(([argv]) => argv.join(' '))
        .filter((call) => /-save|list/.test(call));
      return { rule, listings };
    };
  }

  test("a change of iptables' tables takes one iptables-save, and a change of another table one nft", async () => {
    const readAfter = await createReader();
    await readAfter('nft table inet filter { chain f { type filter hook forward priority 0; }; }');

    expect(await readAfter('iptables -t raw -A PREROUTING -i eth0 -j DROP')).toEqual({
      rule: 'iptables -t raw -A PREROUTING -i eth0 -j DROP',
      listings: ['iptables-save'],
    });
    expect(await readAfter('iptables -t raw -F')).toEqual({ rule: null, listings: ['iptables-save'] });
    expect(
      await readAfter('nft table ip bans { chain f { type filter hook forward priority 0; drop; }; }'),
    ).toEqual({
      rule: 'nft ip bans: drop',
      listings: ['nft --terse list ruleset arp; list table ip bans'],
    });
    expect(await readAfter('nft delete table ip bans')).toEqual({ rule: null, listings: [] });
  });

  test.each([
    ['a table that only has the name of one of iptables', 'nft', nativeDrop('inet filter', 'f')],
    ["a native base chain in iptables' table", 'nft', nativeDrop('ip filter', 'mine')],
    ["a native rule in iptables' chain", 'nft', nativeDrop('ip mangle', 'FORWARD', 'ct state new drop')],
    ['iptables-legacy', 'nft', 'iptables-legacy --wait -A FORWARD -j DROP'],
    ['iptables-nft, where the default is iptables-legacy', 'legacy', 'iptables-nft -A FORWARD -j DROP'],
  ] as const)('a drop is found in %s', async (_, variant, command) => {
    const readAfter = await createReader(variant);
    expect((await readAfter('iptables-nft -A INPUT -j ACCEPT')).rule).toBeNull();
    expect((await readAfter(command)).rule).toMatch(/drop$/i);
  });
});
