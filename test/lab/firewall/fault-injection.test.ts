/**
 * The agent is killed between any two of its changes to the firewall, while it applies and while it removes. The next
 * `apply` must complete the rules, and `remove` must restore what was there before.
 */
import { afterAll, expect, test } from 'vitest';
import type { HostFirewall } from '../../../src/dataplane/firewall/host-firewall.ts';
import type { Exec } from '../../../src/linux/firewall/exec.ts';
import { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Host } from '../../support/lab/lab.ts';
import {
  allRules,
  firewallOn,
  iptables,
  labConfig,
  MEMBERS,
  runTool,
  sysctlsOf,
  toolsOf,
  withIpv6,
} from '../../support/lab/lab-firewall.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const engine = { version: '28.2.2', firewallBackend: 'iptables', networks: [] } as const;
const CONFIG = withIpv6(labConfig('10.5.1.0/24', MEMBERS, { engine }), 1);
const SYSCTLS = [
  'net/ipv4/ip_forward',
  'net/ipv4/conf/eth0/rp_filter',
  'net/ipv6/conf/all/forwarding',
  'net/ipv6/conf/eth0/accept_ra',
  'net/ipv6/fwmark_reflect',
];
/** The number of changes that `apply` makes: the sysctls, and nft and iptables in each family. */
const APPLY_CHANGES = SYSCTLS.length + 4;
/** `remove` writes iptables' tables `filter` and `raw` one by one. */
const REMOVE_CHANGES = APPLY_CHANGES + 2;
const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
/** The numbers of changes after which the agent is killed. The everyday run has every third. */
const KILLS = Array.from({ length: REMOVE_CHANGES }, (_, changes) => changes).filter(
  (changes) => LONG || changes % 3 === 1,
);

let host: Host;
/** Saves most of the processes, as it does for an agent. */
let watch: RulesetWatch;
let original: string;
let complete: string;

useLab(async (lab) => {
  host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  watch = inNamespace(host.netns, () => RulesetWatch.open());
  await host.sysctl('net.ipv4.conf.eth0.rp_filter', 1);
  await host.sysctl('net.ipv6.conf.eth0.accept_ra', 1);
  // Somebody else has rules in the chains that we change.
  await iptables(
    host,
    'nft',
    '-A FORWARD -s 192.0.2.0/24 -j DROP',
    '-t raw -A PREROUTING -s 192.0.2.0/24 -j DROP',
  );
  await runTool(host, 'ip6tables-nft -A FORWARD -s 2001:db8::/64 -j DROP');
  original = await snapshot();
  // These fail if there are more changes than the tests interrupt.
  await killedAfter(APPLY_CHANGES).apply(CONFIG);
  complete = await snapshot();
  await killedAfter(REMOVE_CHANGES).remove();
});
afterAll(() => watch.close());

test('installing the firewall rules changes the host, and removing them restores it', async () => {
  expect(complete).not.toBe(original);
  expect(await snapshot()).toBe(original);
});

test.each(KILLS)(
  'after a kill at change %i of setup or removal, the next process can apply or remove the rules',
  async (changes) => {
    const applyInPart = () =>
      expect(killedAfter(changes % APPLY_CHANGES).apply(CONFIG)).rejects.toThrow(Killed);
    const removeInPart = () => expect(killedAfter(changes).remove()).rejects.toThrow(Killed);
    for (const interrupted of [applyInPart, removeInPart]) {
      await interrupted();
      await killedAfter(Infinity).apply(CONFIG);
      expect(await snapshot()).toBe(complete);
    }
    for (const interrupted of [removeInPart, applyInPart]) {
      await interrupted();
      await killedAfter(Infinity).remove();
      expect(await snapshot()).toBe(original);
    }
  },
);

class Killed extends Error {}

/** A firewall whose process makes this many changes, and ends before the next. */
function killedAfter(changes: number): HostFirewall {
  let attempts = 0;
  const survive = (isChange: boolean): void => {
    if (isChange) attempts++;
    if (attempts > changes) throw new Killed();
  };
  const { read, write } = sysctlsOf(host);
  const tools: Exec = async (argv, input) => {
    survive(input !== undefined);
    return await toolsOf(host, 'nft')(argv, input);
  };
  const sysctls = {
    read,
    write: async (key: string, value: string) => {
      survive(true);
      await write(key, value);
    },
  };
  return firewallOn(host, 'nft', watch, null, tools, sysctls).firewall;
}

/** All rules and our sysctls, regardless of the order in which the tables were made. */
async function snapshot(): Promise<string> {
  const tables = (await allRules(host, 'iptables-nft-save', 'ip6tables-nft-save'))
    .split(/^(?=table |\*)/m)
    // Leaves out nft's view of the tables of iptables, and tables of iptables that are empty.
    .filter((table) => !/^table ip6? (filter|raw) |^\*\S+\n(:\S+ ACCEPT\n)*COMMIT\n$/.test(table));
  const sysctls = await Promise.all(
    SYSCTLS.map(async (key) => `${key}=${await sysctlsOf(host).read(key)}\n`),
  );
  return [...tables.sort(), ...sysctls].join('');
}
