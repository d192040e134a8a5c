/**
 * Keeps the owners and holds of this host's addresses in `addresses.json`. The file outlasts a reboot, as the service
 * addresses of a host with a stopped agent do.
 */

import { nodeId } from '../../../cluster/state/members/node-id.ts';
import { MEMBERS_MAX } from '../../../config/limits.ts';
import { StateFile, type StateFormat } from '../../../lib/files/state-file.ts';
import { array, ip, list, openObject, string } from '../../../lib/text/strict-json.ts';
import type { RulesetWatch } from '../../../linux/firewall/ruleset-watch.ts';
import { POLICY_TABLE } from '../attempt-record.ts';
import type { SavedHolds } from './holds.ts';

const OWNED = { address: ip, owner: array(string) };

export const HOLDS_FORMAT: StateFormat<SavedHolds & { readonly bootId: string }> = {
  schema: openObject({
    bootId: string,
    owners: array(openObject(OWNED)),
    holds: array(openObject({ ...OWNED, hosts: list(nodeId, MEMBERS_MAX) })),
  }),
  bytesMax: 32 << 20,
};

export interface HoldStore {
  /** What was last saved; null if that is unknown or outdated. */
  readonly saved: SavedHolds | null;
  /** Rejects with the system's error if the file cannot be written. */
  save(holds: SavedHolds): Promise<void>;
}

/**
 * Reads the last agent's file; call it before any table is written. If that agent's rules have gone without a reboot,
 * as after `down`, containers may have changed unrecorded, so the file is ignored.
 */
export async function openHoldsFile(
  path: string,
  bootId: string,
  rules: Pick<RulesetWatch, 'lacksTable'>,
): Promise<HoldStore> {
  const file = new StateFile(path, HOLDS_FORMAT);
  const content = await file.read().catch(() => null);
  const hasRules = !rules.lacksTable('bridge', POLICY_TABLE) || !rules.lacksTable('inet', POLICY_TABLE);
  let saved: SavedHolds | null = content?.bootId !== bootId || hasRules ? content : null;
  return {
    get saved() {
      return saved;
    },
    save(holds: SavedHolds): Promise<void> {
      saved = holds;
      return file.update(holds.owners.length + holds.holds.length === 0 ? null : { bootId, ...holds });
    },
  };
}
