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
  /** How long no voter has had a session with the host, at least. */
  downMs: number,
});
export type GoneHost = Parsed<typeof goneHost>;

export const goneHosts = looseObject({
  hosts: array(goneHost),
  /** The ports that have no entry host or no target host without all of these hosts. */
  forwardedPorts: array(lastRole),
  /** The names of the voters that could not be asked. */
  missingVoters: array(string),
});
export type GoneHosts = Parsed<typeof goneHosts>;
