/** A value beyond a limit is refused with the option and the limit, before an agent is asked or a file is written. */
import { mkdirSync, readdirSync, readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { useFakeHost } from '../../support/cli-harness.ts';

const host = useFakeHost();
const x = (length: number): string => 'x'.repeat(length);
const PEERS = Array.from({ length: 65 }, (_, i) => `10.0.0.${i + 1}`).join();

test.each([
  ['--peers', 'up to 64', `init --peers ${PEERS}`],
  ['--peers', '65535', 'init --peers 10.0.0.1:65536'],
  ['--contact', '65535', 'agent --contact 10.0.0.1:65536'],
  ['--ttl', '3660d', 'token create --ttl 3661d'],
  ['token id', '32', `token revoke ${x(33)}`],
  ['--run-dir', '96', `init --run-dir /${x(96)}`],
  ['--data-dir', '241', `down --data-dir /${x(242)}`],
  ['--data-dir', 'control characters', 'docker-opts --data-dir /a\nb'],
  ['--subnet-file', '4000', `init --subnet-file ${'/x'.repeat(2_001)}`],
  ['--subnet-file', 'directory', 'init --subnet-file /tmp'],
  ['--iface-regex', '4096', `init --iface-regex ${x(4_097)}`],
  ['--iface', '65536', `init${` --iface ${x(4_000)}`.repeat(17)}`],
  ['--subnet-lease-renew-margin', '1 to 1439', 'init --subnet-lease-renew-margin 1440'],
  ['--subnet-len', 'between 18 and 30', 'init --backend vxlan --subnet-len 17'],
  ['--subnet-min', '10.5.0.0/16', 'init --subnet-min 10.6.0.0'],
  ['--network', '/28', 'init --network 10.5.0.0/29'],
  ['--at', 'not a time', 'leases --at 2026-02-30'],
])('the error for %s names "%s"', async (option, limit, words) => {
  const { exitCode, text, fix } = await host.refusal(words.replace(/^init/, 'init --detach'));
  expect(exitCode).toBe(2);
  expect(`${text} ${fix}`).toContain(option);
  expect(`${text} ${fix}`).toContain(limit);
  expect(readdirSync(host.path())).toEqual([]);
});

test.each([
  ['agent.pid', '1\n'],
  ['agent.log', '2026-01-01 INFO monitoring agent started\n'],
  ['agent.log.1', '2026-01-01 INFO monitoring agent started\n'],
])("a run directory with another program's %s is refused", async (name, content) => {
  mkdirSync(host.path('run'));
  const path = host.file(`run/${name}`, content);
  expect(await host.refusal('init')).toMatchObject({ code: 'foreign-run-directory', exitCode: 7 });
  expect(readFileSync(path, 'utf8')).toBe(content);
});

test('a ConfigMap given to --import-flannel is named, with the option that reads it', async () => {
  const path = host.file('kube-flannel.yml', 'kind: ConfigMap\ndata:\n  net-conf.json: |\n    {}\n');
  expect(await host.refusal(['init', '--import-flannel', path])).toMatchObject({
    text: expect.stringContaining('ConfigMap'),
    fix: expect.stringContaining('--config'),
  });
});
