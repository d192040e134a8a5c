/**
 * Keeps the confirmations of this host's addresses in `confirmations.json` for the next agent. The file is in the run
 * directory, because it must be current even when the disk takes no writes.
 */
import { writeFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { MEMBERS_MAX } from '../../config/limits.ts';
import { messageOf } from '../../lib/errors.ts';
import { encodeFile, StateFile, type StateFormat } from '../../lib/files/state-file.ts';
import type { Log } from '../../lib/logging/log.ts';
import { array, integer, ip, list, openObject, string } from '../../lib/text/strict-json.ts';
import { nodeId } from '../state/members/node-id.ts';
import { type ConfirmationStore, NOTHING_CONFIRMED, type SavedConfirmations } from './confirmations.ts';

export const CONFIRMATIONS_FORMAT: StateFormat<SavedConfirmations & { readonly bootId: string }> = {
  schema: openObject({
    bootId: string,
    holders: array(openObject({ address: ip, digest: string, since: integer(0) })),
    confirmed: list(openObject({ host: nodeId, version: integer(0) }), MEMBERS_MAX),
  }),
  bytesMax: 16 << 20,
};

export interface ConfirmationsFileOptions {
  readonly runDir: string;
  readonly bootId: string;
  /** Whether the kernel has the last agent's policy rules. */
  readonly hasPolicyRules: boolean;
  readonly log: Pick<Log, 'warn'>;
}

/**
 * Reads the last agent's file. It confirms nothing if it is damaged or from before the last boot, or if its agent's rules
 * are gone, as after `down`.
 */
export async function openConfirmationsFile(options: ConfirmationsFileOptions): Promise<ConfirmationStore> {
  const { runDir, bootId, hasPolicyRules, log } = options;
  const file = new StateFile(join(runDir, 'confirmations.json'), CONFIRMATIONS_FORMAT);
  const saved = hasPolicyRules ? await file.readOfBoot(bootId).catch(() => null) : null;
  // Once this agent has written its rules, the next one would trust an outdated file.
  if (!hasPolicyRules) await rm(file.path, { force: true }).catch(() => undefined);
  return {
    earlier: saved ?? NOTHING_CONFIRMED,
    save(confirmations: SavedConfirmations): void {
      try {
        // The file is overwritten in place, so that a failed write leaves it damaged instead of outdated.
        writeFileSync(file.path, encodeFile(CONFIRMATIONS_FORMAT, { bootId, ...confirmations }), {
          mode: 0o600,
        });
      } catch (error) {
        log.warn('confirmations-not-saved', `Cannot write ${file.path}: ${messageOf(error)}`);
      }
    },
  };
}
