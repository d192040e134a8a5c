/** The shortcut's part of `status --json`. */
import { boolean, looseObject, nullable, string } from '../lib/text/strict-json.ts';

export const shortcutStatus = looseObject({
  running: boolean,
  /** Why it is off, as a clause for people; null while it runs. */
  reason: nullable(string),
});
