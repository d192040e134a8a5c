/** The steps of the runbooks in the manual are valid shell, and `follow` types them as they are written. */
import { spawnSync } from 'node:child_process';
import { expect, test } from 'vitest';
import { follow, runbook, runbookTitles } from '../support/manual/runbook.ts';

const TWO = `# Runbooks
## One
Text.
\`\`\`sh host-a
echo one
\`\`\`
\`\`\`sh
echo not typed
\`\`\`
\`\`\`sh host-b
join TOKEN
\`\`\`
## Other
`;

test('every runbook step is valid bash', () => {
  const steps = runbookTitles().flatMap((title) => runbook(title));
  expect(steps.length).toBeGreaterThan(12);
  for (const { script } of steps) {
    const { status, stderr } = spawnSync('bash', ['--norc', '-n'], { input: script, encoding: 'utf8' });
    expect([script, status, stderr]).toEqual([script, 0, '']);
  }
});

test('the steps of a runbook are the blocks that name a host, in order', () => {
  expect(runbookTitles(TWO)).toEqual(['One']);
  expect(runbook('One', TWO)).toEqual([
    { host: 'host-a', script: 'echo one\n' },
    { host: 'host-b', script: 'join TOKEN\n' },
  ]);
  expect(() => runbook('Other', TWO)).toThrow(/no runbook "Other"/);
});

test('a printed token is substituted into later runbook steps, which do not run without it', async () => {
  const typed: string[] = [];
  const sh = async (script: string): Promise<string> => {
    typed.push(script);
    return 'join tsf1.0123456789.di-gest.se_cret 10.0.0.11';
  };
  await follow('One', () => ({ sh }), TWO);
  expect(typed).toEqual(['echo one\n', 'join tsf1.0123456789.di-gest.se_cret\n']);
  await expect(follow('One', () => ({ sh: async () => 'nothing' }), TWO)).rejects.toThrow(/no token/);
});
