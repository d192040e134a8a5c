/** The results of `doctor`'s checks, as an agent reports them for any host. */
import {
  array,
  looseObject,
  nullable,
  oneOf,
  optional,
  type Parsed,
  string,
} from '../lib/text/strict-json.ts';
import { parseProblem } from './status.ts';

export const reportedCheck = looseObject({
  code: string,
  title: string,
  looksAt: string,
  state: oneOf('ok', 'warning', 'failed', 'skipped'),
  /** Why the check was skipped; null if it was not. */
  reason: nullable(string),
  findings: array(parseProblem),
  done: array(string),
  notes: optional(array(string)),
});
export type ReportedCheck = Parsed<typeof reportedCheck>;
