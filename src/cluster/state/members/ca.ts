/**
 * The replicated record of the cluster's CA: its certificates, and which replicas have the key. The key itself is never
 * replicated. Also decides when the leader has to replace the CA: a host that is no longer a voter could otherwise go
 * on signing certificates. Pure.
 */
import type { Configuration } from '../../../../raft/index.ts';
import { CA_CERTIFICATES_MAX, PEERS_MAX } from '../../../config/limits.ts';
import { list, object, type Parsed, text } from '../../../lib/strict-json.ts';
import { replicaId } from './member.ts';

const CERTIFICATE =
  '-----BEGIN CERTIFICATE-----\\n(?:[A-Za-z0-9+/=]{1,64}\\n){1,32}-----END CERTIFICATE-----\\n';

export const CA_RECORD = {
  /**
   * The CA certificates in PEM, the current one first. Each is signed by the next in the list, so a host that knows an
   * older CA recognises the newest. Only their number and size are checked here; node:crypto parses their content.
   */
  certificates: text(new RegExp(`^(?:${CERTIFICATE}){1,${CA_CERTIFICATES_MAX}}$`)),
  /** The replicas that may have the key of the current CA. */
  holders: list(replicaId, PEERS_MAX),
};
export const caRecord = object(CA_RECORD);
export type CaRecord = Parsed<typeof caRecord>;

/**
 * What the leader has to do about the CA: `replace` the CA if a former voter has its key, `share` the key if some
 * voters may not have it yet, or else `keep` everything as it is.
 */
export function caDuty(
  { holders }: CaRecord,
  { voters, outgoing }: Configuration,
): 'keep' | 'share' | 'replace' {
  const voting = [...voters, ...outgoing];
  if (holders.some((holder) => !voting.includes(holder))) return 'replace';
  return voting.every((voter) => holders.includes(voter)) ? 'keep' : 'share';
}
