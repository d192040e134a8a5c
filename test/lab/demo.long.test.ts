/** The demo without root. It starts after the build, because that user cannot write to this clone. */
import { expect, test } from 'vitest';
import { run } from '../support/command.ts';
import { AS_NOBODY } from '../support/nobody.ts';
import { repository } from '../support/repository.ts';

const TIMEOUT_MS = 180_000;

test('the demo passes as nobody, and --keep opens a shell that can enter the hosts', {
  timeout: TIMEOUT_MS,
}, async () => {
  const demo = `${process.execPath} dist/test/lab/demo/demo.js --user-namespace --keep`;
  const script = `. deploy/prepare/prepare.sh && test/lab/demo/in-user-namespace.sh ${demo}`;
  const output = await run([...AS_NOBODY, 'bash', '--norc', '-c', script], {
    cwd: repository,
    input: '/run/tsflannel-lab-*/enter d tsflannel status --json\n',
    timeoutMs: TIMEOUT_MS,
  });
  expect(output).toMatch(/"voters": ?3.*Removing the hosts.*Every container reached every other/s);
});
