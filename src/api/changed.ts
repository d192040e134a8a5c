/** The `changed` field in the result of a command, which tells scripts whether the command changed anything. */
import { boolean, looseObject, optional, type Parsed, type Parser } from '../lib/text/strict-json.ts';

/** Whether the command has changed anything. A request that only reads, as `log-level` may, leaves the field out. */
const changeReport = looseObject({ changed: optional(boolean) });

/** The result of a change. */
export type Changed<T> = T & { readonly changed: boolean };

export function withChanged<T extends object>(parse: Parser<T>): Parser<T & Parsed<typeof changeReport>> {
  return (value) => ({ ...parse(value), ...changeReport(value) });
}
