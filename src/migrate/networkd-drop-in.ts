/**
 * Removes the drop-in for systemd-networkd that releases up to 0.3.0 installed, because it also made systemd-networkd keep
 * routes that the administrator had changed.
 */
import { hash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { systemReason } from '../lib/errors.ts';

export const NETWORKD_DROP_IN = '/usr/lib/systemd/networkd.conf.d/tsflannel.conf';
const DIGEST = '0606e2f6d6ba0c6d027d0b03d625b34e4607e598dde6dbcd06788426e4b3b025';

/** Removes the drop-in unless it was edited, and returns a note if it was there. `root` is `/` except in tests. */
export async function removeNetworkdDropIn(root = '/'): Promise<readonly string[]> {
  const path = join(root, NETWORKD_DROP_IN);
  if (!existsSync(path)) return [];
  const found = await readFile(path);
  if (hash('sha256', found) !== DIGEST) return [`Kept ${NETWORKD_DROP_IN}, which was edited.`];
  try {
    await rm(path);
  } catch (error) {
    return [`Cannot remove the obsolete ${NETWORKD_DROP_IN}: ${systemReason(error)}. Remove it yourself.`];
  }
  return [`Removed the obsolete ${NETWORKD_DROP_IN}. This takes effect when systemd-networkd next starts.`];
}
