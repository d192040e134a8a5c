/**
 * The replicated record of the cluster's CA: its certificates, and which replicas have the key. The key itself is
 * never in it. Also decides when the leader has to replace the CA, because a host that has lost its vote could go on
 * signing. Pure.
 */
import type { Configuration } from '../../raft/index.ts';
import { CA_CERTIFICATES_MAX, PEERS_MAX } from '../config/limits.ts';
import { list, object, type Parsed, text } from '../config/strict-json.ts';
import { replicaId } from './member.ts';

const CERTIFICATE =
  '-----BEGIN CERTIFICATE-----\\n(?:[A-Za-z0-9+/=]{1,64}\\n){1,32}-----END CERTIFICATE-----\\n';

export const CA_RECORD = {
  /**
   * The CA certificates in PEM, the current one first. Each is signed by the next, so a host that knows an older one
   * recognises the newest. Only their number and size are checked here; node:crypto reads their content.
   */
  certificates: text(new RegExp(`^(?:${CERTIFICATE}){1,${CA_CERTIFICATES_MAX}}$`)),
  /** The replicas that may have the key of the current CA. */
  holders: list(replicaId, PEERS_MAX),
};
export const caRecord = object(CA_RECORD);
export type CaRecord = Parsed<typeof caRecord>;

/**
 * What the leader has to do about the CA: `replace` it if a replica that does not vote any more has the key, `share`
 * the key with voters that may not have it yet, or `keep` it.
 */
export function caDuty(
  { holders }: CaRecord,
  { voters, outgoing }: Configuration,
): 'keep' | 'share' | 'replace' {
  const voting = [...voters, ...outgoing];
  if (holders.some((holder) => !voting.includes(holder))) return 'replace';
  return voting.every((voter) => holders.includes(voter)) ? 'keep' : 'share';
}
