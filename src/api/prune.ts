/** The documents of `member prune`. */
import {
  array,
  boolean,
  looseObject,
  nullable,
  number,
  optional,
  type Parsed,
  string,
} from '../lib/text/strict-json.ts';
import { lastRole } from './ports.ts';
import { nodeRefFields } from './status.ts';

const goneHost = looseObject({
  ...nodeRefFields,
  drained: optional(boolean),
  ephemeral: boolean,
  subnet: nullable(string),
  /** A lower bound on the time since any voter had a session with the host. */
  downMs: number,
});
export type GoneHost = Parsed<typeof goneHost>;

export const goneHosts = looseObject({
  hosts: array(goneHost),
  /** The forwarded ports that would have no entry host or no target host if all `hosts` were removed. */
  forwardedPorts: array(lastRole),
  /** The names of the voters that could not be asked. */
  missingVoters: array(string),
});
export type GoneHosts = Parsed<typeof goneHosts>;
