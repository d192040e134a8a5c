import { execFileSync } from 'node:child_process';
import { expect, test } from 'vitest';
import { problem } from '../../../../src/api/problems/catalogue.ts';
import { storeProblems } from '../../../../src/diagnose/host/store-problems.ts';
import { HostFiles } from '../../../../src/linux/foreign-files.ts';
import { readEnforcedDomain } from '../../../../src/linux/proc/selinux.ts';
import { FileTree } from '../../../support/file-tree.ts';

const DOMAIN = 'unconfined_service_t';
const STORE = { unit: 'tsflannel.service', kept: 1, capacity: 512 };

test.each([
  ['all are kept', { ...STORE, kept: 5 }, DOMAIN, []],
  ['SELinux denies them', STORE, DOMAIN, ['selinux-module-missing']],
  ['the store is full', { ...STORE, capacity: 1 }, DOMAIN, ['descriptor-store-refused']],
  ['SELinux is not enforcing', STORE, null, ['descriptor-store-refused']],
  ["the module has no rules for the agent's domain", STORE, 'initrc_t', ['descriptor-store-refused']],
])('the report on five descriptors when %s', (_, store, domain, codes) => {
  expect(storeProblems(store, 5, domain).map(({ code }) => code)).toEqual(codes);
});

test('the advice loads the shipped module, which lets systemd take both kinds of descriptors', () => {
  const [{ fix = '' } = {}] = storeProblems(STORE, 5, DOMAIN);
  const [, quotedPath = ''] = /semodule -i (.*) && systemctl restart tsflannel\.service"/.exec(fix) ?? [];
  const module = execFileSync('sh', ['-c', `cat ${quotedPath}`], { encoding: 'utf8' });
  for (const kind of ['bpf', 'netlink_netfilter_socket'])
    expect(module).toContain(`(allow init_t ${DOMAIN} (${kind} `);
});

test("the advice quotes the module's path for the shell", () => {
  const { fix } = problem('selinux-module-missing', { ...STORE, offered: 5, module: "/it's $x/m.cil" });
  expect(fix).toContain(String.raw`semodule -i '/it'\''s $x/m.cil' &&`);
});

test.each([
  ['enforcing', { 'sys/fs/selinux/enforce': '1' }, DOMAIN],
  ['permissive', { 'sys/fs/selinux/enforce': '0' }, null],
  ['disabled', {}, null],
])("the agent's domain while SELinux is %s", async (_, files, domain) => {
  const { root } = new FileTree({ 'proc/self/attr/current': `system_u:system_r:${DOMAIN}:s0\0`, ...files });
  expect(await readEnforcedDomain(new HostFiles(root))).toBe(domain);
});
