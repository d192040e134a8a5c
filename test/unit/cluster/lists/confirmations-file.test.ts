import { mkdir, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { expect, it, vi } from 'vitest';
import { NOTHING_CONFIRMED } from '../../../../src/cluster/lists/confirmations.ts';
import { openConfirmationsFile } from '../../../../src/cluster/lists/confirmations-file.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const SAVED = {
  holders: [{ address: toIp('10.6.1.2'), digest: 'digest', since: 3 }],
  confirmed: [{ host: node(2), version: 3 }],
};

function host() {
  const runDir = temporaryDirectory();
  const log = { warn: vi.fn() };
  const open = (hasPolicyRules = true, bootId = 'boot') =>
    openConfirmationsFile({ runDir, bootId, hasPolicyRules, log });
  return { path: join(runDir, 'confirmations.json'), log, open };
}

it('passes confirmations on to the next agent, until a reboot', async () => {
  const { open } = host();
  (await open()).save(SAVED);
  expect((await open()).earlier).toMatchObject(SAVED);
  expect((await open(true, 'next boot')).earlier).toBe(NOTHING_CONFIRMED);
});

it('confirms nothing if the file is damaged', async () => {
  const { open, path } = host();
  await writeFile(path, '');
  expect((await open()).earlier).toBe(NOTHING_CONFIRMED);
});

it('deletes the file once the policy rules are gone', async () => {
  const { open } = host();
  (await open()).save(SAVED);
  expect((await open(false)).earlier).toBe(NOTHING_CONFIRMED);
  expect((await open()).earlier).toBe(NOTHING_CONFIRMED);
});

it('logs a failed write instead of ending the agent', async () => {
  const { open, path, log } = host();
  await mkdir(path);
  (await open()).save(SAVED);
  expect(log.warn).toHaveBeenCalledWith('confirmations-not-saved', expect.stringContaining(path));
});
