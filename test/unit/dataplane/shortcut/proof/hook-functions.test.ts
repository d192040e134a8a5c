/** test/guest/vm/cards/shortcut-checks.ts has the cases with a real kernel. */
import { expect, test } from 'vitest';
import { hookObjection } from '../../../../../src/dataplane/shortcut/proof/hook-functions.ts';
import type { HookFunction } from '../../../../../src/linux/netlink/firewall/netfilter-hooks.ts';

const BUILT_IN: HookFunction = { hook: { family: 'ip', name: 'forward' }, module: null, programId: null };

test("built-in functions and the modules of a Docker host's firewall are harmless", () => {
  const modules = ['nf_tables', 'nft_chain_nat', 'nf_conntrack', 'nf_defrag_ipv4', 'nf_nat', 'br_netfilter'];
  expect(hookObjection([BUILT_IN, ...modules.map((module) => ({ ...BUILT_IN, module }))], true)).toBeNull();
});

test.each([true, false])('an eBPF program is an objection (module support: %s)', (hasModules) => {
  expect(hookObjection([BUILT_IN, { ...BUILT_IN, programId: 42 }], hasModules)).toBe(
    'the eBPF program with id 42 is on the netfilter hook ip forward',
  );
});

test('an unknown module is an objection', () => {
  const hook = { family: 'bridge', name: 'input' } as const;
  expect(hookObjection([BUILT_IN, { hook, module: 'acme_ids', programId: null }], true)).toBe(
    'the kernel module acme_ids is on the netfilter hook bridge input',
  );
});

test('a kernel that cannot list its hooks passes only without module support', () => {
  expect(hookObjection(null, true)).toBe('it needs the kernel module nfnetlink_hook');
  expect(hookObjection(null, false)).toBeNull();
});
