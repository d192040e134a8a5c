/** A fake host for the firewall: its tools work on text, its sysctls are a map, and tests can make either fail. */

import type { HostInterfaces } from '../../../../src/dataplane/firewall/inspection/routing-zones.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Exec, ExecResult } from '../../../../src/linux/firewall/exec.ts';
import type { Sysctls } from '../../../../src/linux/proc/sysctl.ts';
import { restore, save, type Table } from '../../../support/fakes/iptables-restore-model.ts';

export class FakeHost implements Sysctls {
  /** Every tool that was started and every write to /proc/sys, in order. */
  readonly log: string[] = [];
  readonly sysctls: Map<string, string>;
  filter: Table = {
    INPUT: { policy: 'ACCEPT', rules: [] },
    FORWARD: { policy: 'ACCEPT', rules: [] },
    OUTPUT: { policy: 'ACCEPT', rules: [] },
  };
  /** Our nftables table as nft would print it. */
  nft: string | null = null;
  /** The traffic table as nft would print it. */
  traffic: string | null = null;
  /** The routing filter's table as nft would print it. */
  routing: string | null = null;
  /** The tables of other programs as nft would print them; null if it fails to. */
  ruleset: string | null = '';
  /** Whether this kernel knows counters in sets. */
  countsTraffic = true;
  /** Whether the host has docker0, with an IPv4 address. */
  hasDocker0 = false;
  /** Changes the text of rules, as tools do that print them in their own spelling. */
  spell: (text: string) => string = (text) => text;
  /** Runs before the next iptables-restore, to imitate a concurrent change. */
  beforeRestore: (() => void) | undefined;
  /** The tools that fail, and their messages. */
  readonly failing: Map<string, string> = new Map();

  constructor(sysctls: Readonly<Record<string, string>> = {}) {
    const defaults = { 'net/ipv4/ip_forward': '0', 'net/ipv4/conf/all/rp_filter': '0' };
    this.sysctls = new Map(Object.entries({ ...defaults, 'kernel/random/boot_id': 'b001', ...sysctls }));
  }

  /** The log since the last call. */
  takeLog(): readonly string[] {
    return this.log.splice(0);
  }

  async interfaces(): Promise<HostInterfaces> {
    if (!this.hasDocker0) return { links: [], addresses: [] };
    return {
      links: [{ index: 3, name: 'docker0', kind: 'bridge', master: null, loopback: false }],
      addresses: [{ iface: 'docker0', ip: toIp('10.5.1.1'), prefixLength: 24, scope: 'global' }],
    };
  }

  async read(key: string): Promise<string | null> {
    return this.sysctls.get(key) ?? null;
  }

  async write(key: string, value: string): Promise<void> {
    this.log.push(`${key}=${value}`);
    this.sysctls.set(key, value);
  }

  readonly exec: Exec = async (argv, input = '') => {
    const [tool = ''] = argv;
    this.log.push(argv.slice(0, 2).join(' '));
    const complaint = this.failing.get(tool);
    if (complaint !== undefined) return { code: 1, stdout: '', stderr: complaint };
    if (tool === 'nft') return this.#nft(argv, input);
    // This host has nothing of IPv6, and no iptables-legacy.
    if (/^ip6tables.*-save$/.test(tool) || tool.includes('-legacy')) return done('');
    if (argv.includes('--help')) return done('conntrack match options');
    if (tool.endsWith('-save')) return done(this.spell(save(this.filter)));
    return this.#restore(input);
  };

  #nft(argv: readonly string[], input: string): ExecResult {
    if (argv.includes('ip6')) return { code: 1, stdout: '', stderr: 'Error: No such file' };
    if (argv[2]?.startsWith('list')) {
      const tables = new Map([
        ['tsflannel', this.nft],
        ['tsflannel-traffic', this.traffic],
        ['tsflannel-routing', this.routing],
        ['ruleset', this.ruleset],
      ]);
      const printed = tables.get(argv.at(-1) ?? '') ?? null;
      return printed === null ? { code: 1, stdout: '', stderr: 'Error: No such file' } : done(printed);
    }
    if (!this.countsTraffic && input.includes('\tset tsf-peers-'))
      return { code: 1, stdout: '', stderr: 'Error: Could not process rule: Operation not supported' };
    for (const [, name] of input.matchAll(/^delete table ip (\S+)$/gm)) {
      const [, table] = new RegExp(`^(table ip ${name} \\{\n.*^\\}\n)`, 'ms').exec(input) ?? [];
      const printed = table === undefined ? null : this.spell(table);
      if (name === 'tsflannel') this.nft = printed;
      else if (name === 'tsflannel-routing') this.routing = printed;
      else this.traffic = printed;
    }
    return done('');
  }

  #restore(input: string): ExecResult {
    const { beforeRestore } = this;
    this.beforeRestore = undefined;
    beforeRestore?.();
    try {
      this.filter = restore(this.filter, input.split('\n').slice(1, -2));
      return done('');
    } catch (error) {
      return { code: 4, stdout: '', stderr: String(error) };
    }
  }
}

function done(stdout: string): ExecResult {
  return { code: 0, stdout, stderr: '' };
}
