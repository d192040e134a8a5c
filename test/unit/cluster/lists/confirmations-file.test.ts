import { mkdir, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { expect, it, vi } from 'vitest';
import { NOTHING_CONFIRMED } from '../../../../src/cluster/lists/confirmations.ts';
import {
  type ConfirmationsFileOptions,
  openConfirmationsFile,
} from '../../../../src/cluster/lists/confirmations-file.ts';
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
  const open = (policyRulesOf: ConfirmationsFileOptions['policyRulesOf'] = 'saving-agent', bootId = 'boot') =>
    openConfirmationsFile({ runDir, bootId, policyRulesOf, log });
  return { path: join(runDir, 'confirmations.json'), log, open };
}

it('passes confirmations on to the next agent, until a reboot', async () => {
  const { open } = host();
  (await open()).save(SAVED);
  expect((await open()).earlier).toMatchObject(SAVED);
  expect((await open('saving-agent', 'next boot')).earlier).toBe(NOTHING_CONFIRMED);
});

it('trusts the log only where 1.3.0 has left policy rules', async () => {
  const { open, path } = host();
  expect((await open('older-agent')).earlier).toBe('logged');
  expect((await open(null)).earlier).toBe(NOTHING_CONFIRMED);
  expect((await open()).earlier).toBe(NOTHING_CONFIRMED);
  await writeFile(path, '');
  expect((await open()).earlier).toBe(NOTHING_CONFIRMED);
});

it.each([
  ['older-agent', 'logged'],
  [null, NOTHING_CONFIRMED],
] as const)('deletes the file after a rollback has left the rules of %s', async (rules, earlier) => {
  const { open } = host();
  (await open()).save(SAVED);
  expect((await open(rules)).earlier).toBe(earlier);
  expect((await open()).earlier).toBe(NOTHING_CONFIRMED);
});

it('logs a failed write instead of ending the agent', async () => {
  const { open, path, log } = host();
  await mkdir(path);
  (await open()).save(SAVED);
  expect(log.warn).toHaveBeenCalledWith('confirmations-not-saved', expect.stringContaining(path));
});
