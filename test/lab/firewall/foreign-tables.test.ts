/** Repeated reads of other programs' rules on a real kernel. */
import { expect, onTestFinished, test, vi } from 'vitest';
import { ForeignTables } from '../../../src/dataplane/firewall/drivers/foreign-tables.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { DEBIAN_RELEASES, writeTools } from '../../support/firewall-tools.ts';
import { inNamespace } from '../../support/in-namespace.ts';
import type { Lab } from '../lab.ts';
import { useLab } from '../use-lab.ts';
import { runTool, toolsOf } from './lab-firewall.ts';

let lab: Lab;
useLab(async (built) => {
  lab = built;
});

test.each(DEBIAN_RELEASES)(
  "with the tools of %s, everything is read only after a change of iptables' tables",
  async (release) => {
    const host = await lab.namespace(release);
    host.useTools(`${lab.directory}/tools-of-${release}`);
    writeTools(host.tools, { release });
    const watch = inNamespace(host.netns, () => RulesetWatch.open());
    onTestFinished(() => watch.close());
    const exec = vi.fn(toolsOf(host, 'nft'));
    const tables = new ForeignTables(exec, watch);
    const readAfter = async (command: string) => {
      await runTool(host, command);
      exec.mockClear();
      const { nftables } = await tables.read(4);
      const chains = nftables.filter(({ rules }) => rules.length > 0).map(({ name }) => name);
      return { chains: chains.sort(), isWhole: /ruleset|list,tables|-save/.test(exec.mock.calls.join()) };
    };

    expect(await readAfter('iptables -A INPUT -j DROP')).toEqual({ chains: ['INPUT'], isWhole: true });
    expect(await readAfter('nft table inet bans { chain c { tcp dport { 22, 23 } drop; }; }')).toEqual({
      chains: ['INPUT', 'c'],
      isWhole: false,
    });
    expect(await readAfter('iptables -F')).toEqual({ chains: ['c'], isWhole: true });
    expect(await readAfter('nft delete table inet bans')).toEqual({ chains: [], isWhole: false });
  },
);
