/**
 * The replicated record of the cluster's CA: its certificates, and which replicas have the key. The key itself is never
 * replicated. Also decides when the leader has to replace the CA: a host that is no longer a voter could otherwise go
 * on signing certificates. Pure.
 */
import type { Configuration, ReplicaId } from '../../../../raft/index.ts';
import { CA_CERTIFICATES_MAX, PEERS_MAX } from '../../../config/limits.ts';
import { list, object, type Parsed, text } from '../../../lib/text/strict-json.ts';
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

export type CaDuty = 'keep' | 'share' | 'replace';

/**
 * What the leader has to do about the CA: `replace` the CA if a former voter has its key, `share` the key if some
 * voters may not have it yet, or else `keep` everything as it is.
 */
export function caDuty(ca: CaRecord, configuration: Configuration): CaDuty {
  const voting = [...configuration.voters, ...configuration.outgoing];
  if (ca.holders.some((holder) => !voting.includes(holder))) return 'replace';
  return isSharedWithAll(ca, configuration) ? 'keep' : 'share';
}

/** True if every voter may fetch the key. */
export function isSharedWithAll({ holders }: CaRecord, { voters, outgoing }: Configuration): boolean {
  return [...voters, ...outgoing].every((voter) => holders.includes(voter));
}

/**
 * The holders of the key once it is shared with all voters. Former voters stay listed, because only the list
 * shows that the CA still has to be replaced.
 */
export function holdersAfterSharing(
  { holders }: CaRecord,
  voting: readonly ReplicaId[],
): readonly ReplicaId[] {
  return [...new Set([...voting, ...holders])].slice(0, PEERS_MAX);
}
