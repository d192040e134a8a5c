/** Runs checks.ts in QEMU, on a kernel that has none of the modules of iptables. */
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { tryRun } from '../../../support/command.ts';
import { repository } from '../../../support/repository.ts';

const CHECKS = join(repository, 'dist/test/guest/vm/lean-kernel/checks.js');
const MACHINE_MS = 1_500_000;

test('the checks pass on a kernel without the modules of iptables', async () => {
  const command = [join(import.meta.dirname, 'run.sh'), process.execPath, '--test-reporter=tap', CHECKS];
  const { code, stdout } = await tryRun(command, { timeoutMs: MACHINE_MS });
  process.stdout.write(stdout);

  expect(stdout).toMatch(/^# pass [1-9]/m);
  expect(code).toBe(0);
});
