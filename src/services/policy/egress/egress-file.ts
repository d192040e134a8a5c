/** The format of egress.json, which keeps the restricted bridges and the denied connections across agent restarts. */
import { DENIALS_MAX } from '../../../config/limits.ts';
import type { StateFormat } from '../../../lib/files/state-file.ts';
import { array, integer, list, oneOf, openObject, type Parsed } from '../../../lib/text/strict-json.ts';
import { egressRecord } from './egress-records.ts';
import { projectBridge } from './project-bridges.ts';

const schema = openObject({
  formatVersion: oneOf(1),
  bridges: array(projectBridge),
  history: openObject({ records: list(egressRecord, DENIALS_MAX), overflowMs: integer(0) }),
});
export type SavedEgress = Parsed<typeof schema>;

export const EGRESS_FORMAT: StateFormat<SavedEgress> = { schema, bytesMax: 16 << 20 };
