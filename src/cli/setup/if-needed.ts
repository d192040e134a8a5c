/** `--if-needed`: decides whether `init` or `join` repeats the command that set this host up. Changes nothing. */
import { hash } from 'node:crypto';
import { hostname } from 'node:os';
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';
import { caDigests } from '../../cluster/admission/token.ts';
import { loadClusterFile, type Membership } from '../../cluster/cluster-file.ts';
import { LEASE_CACHE_FILE, readLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import {
  AGENT_OPTION_NAMES,
  AGENT_OPTIONS_FILE,
  type RawAgentOptions,
  readAgentOptions,
  resolveAgentOptions,
} from '../../config/agent-options.ts';
import type { TransportChoice } from '../../config/clear-text.ts';
import { configDifferences, type NetworkConfig } from '../../config/network-config.ts';
import { readSetupRecord, type SetupRequest } from '../../config/setup-record.ts';
import type { Address, Contact } from '../../config/user-input.ts';
import type { ErrorCode } from '../../lib/error-codes.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { canonicalJson } from '../../lib/text/strict-json.ts';

/** The arguments of `init` or `join`, apart from the agent options. */
export interface SetupArguments {
  readonly command: 'init' | 'join';
  /** The digest of the CA that the token or the credentials pin; null for `init` without credentials. */
  readonly caDigest: string | null;
  readonly network?: NetworkConfig;
  readonly transportChoice?: TransportChoice | null;
  readonly peers?: readonly Address[];
  readonly contacts?: readonly Contact[];
  readonly role?: string | null;
  readonly subnets?: readonly Cidr[];
}

/** The arguments in the form in which they are stored and compared. */
export function requestOf(given: SetupArguments): SetupRequest {
  const { command, caDigest, network, transportChoice, peers = [], role, subnets = [] } = given;
  return {
    command,
    caDigest,
    network: network === undefined ? '' : hash('sha256', canonicalJson(network)),
    ...(transportChoice !== undefined && { transport: transportChoice ?? '' }),
    peers: peers
      .map(({ ip }) => ip)
      .toSorted()
      .join(','),
    role: role ?? '',
    subnet: subnets.toSorted().join(','),
  };
}

/**
 * Whether this host is already set up as the command asks. False if it is in no cluster, or if the token is not known
 * here: the ordinary command then joins, or reports the conflict. Throws TsflannelError (exit 7) for another cluster or
 * different settings.
 */
export async function isAlreadySetUp(
  dataDir: string,
  given: SetupArguments,
  flags: RawAgentOptions,
): Promise<boolean> {
  const membership = await loadClusterFile(dataDir);
  if (membership?.state !== 'member') return false;
  const record = await readSetupRecord(dataDir);
  const first = record?.clusterId === membership.clusterId ? record.request : null;
  const { command, caDigest, contacts = [] } = given;
  const isPinned = caDigest !== null && [first?.caDigest, ...caDigests(membership.caCert)].includes(caDigest);
  if (command === 'init') requireFounder(membership, first, caDigest === null || isPinned);
  else await requireSameCluster(membership, contacts);
  if (command === 'join' && !isPinned) return false;
  const differences = [
    ...(await networkDifferences(dataDir, given, first)),
    ...argumentDifferences(requestOf(given), first),
    ...optionDifferences(flags, await readAgentOptions(join(dataDir, AGENT_OPTIONS_FILE))),
  ];
  if (differences.length === 0) return true;
  throw conflict(
    'settings-differ',
    `This host is already in cluster ${membership.clusterId}, with different settings: ${differences.join('; ')}.`,
    'Repeat the original arguments. Change the network with "tsflannel config set", and an agent option by restarting the agent with it.',
  );
}

function requireFounder(membership: Membership, first: SetupRequest | null, hasCredentials: boolean): void {
  const isFounder = first === null ? membership.replicaId === 1 : first.command === 'init';
  if (isFounder && hasCredentials) return;
  throw conflict(
    'already-initialised',
    `This host is already in cluster ${membership.clusterId}, which was created ${isFounder ? 'with other credentials' : 'on another host'}.`,
    'To create a new cluster, run "tsflannel leave" first, or "tsflannel down --purge" on the last member.',
  );
}

/**
 * Throws TsflannelError (exit 7) if the contacts are in another cluster. The token alone does not tell: credentials
 * that were used twice make one token valid in two clusters.
 */
async function requireSameCluster({ clusterId }: Membership, contacts: readonly Contact[]): Promise<void> {
  const { clustersAt } = await import('./contacts.ts');
  const ids = (await clustersAt(contacts)).map((cluster) => cluster.clusterId);
  if (ids.length === 0 || ids.includes(clusterId)) return;
  throw conflict(
    'in-another-cluster',
    `This host is already in cluster ${clusterId}, but the given address belongs to cluster ${ids[0]}.`,
    'To move this host, run "tsflannel leave" first, or "tsflannel down --purge" if its cluster no longer exists.',
  );
}

/**
 * How the given network differs from the one in force. There is no difference if `init` was first given this network,
 * even if it was narrowed or changed since.
 */
async function networkDifferences(
  dataDir: string,
  given: SetupArguments,
  first: SetupRequest | null,
): Promise<readonly string[]> {
  const { network, transport } = requestOf(given);
  const isRepeated = network === first?.network && transport === (first.transport ?? transport);
  if (given.network === undefined || isRepeated) return [];
  const cache = await readLeaseCache(join(dataDir, LEASE_CACHE_FILE));
  if (cache === null || cache === undefined) return ['the network configuration'];
  // `init` adds these keys by itself. If its record is missing, as after an interruption, it may have been this command.
  const mayHaveEncrypted = first === null && (transport === '' || transport === 'backend');
  const added = mayHaveEncrypted ? /^(AllowUnencrypted|Encryption|WireGuard\.)/ : /^AllowUnencrypted/;
  return configDifferences(cache.snapshot.config, given.network)
    .filter(({ key, to }) => to !== null || !added.test(key))
    .map(({ key, from, to }) => `${key} is ${from ?? 'not set'}, requested ${to ?? 'not set'}`);
}

function argumentDifferences(request: SetupRequest, first: SetupRequest | null): readonly string[] {
  if (first === null) return [];
  return (['peers', 'role', 'subnet'] as const)
    .filter((key) => request[key] !== first[key])
    .map((key) => `${key} was ${first[key] || 'not set'}, requested ${request[key] || 'not set'}`);
}

/** The given agent options that differ from those in effect. An option that is left out keeps its stored value. */
function optionDifferences(flags: RawAgentOptions, stored: RawAgentOptions): readonly string[] {
  const effective = (given: RawAgentOptions): unknown => {
    const result = resolveAgentOptions({ flags: given, stored, hostName: hostname() });
    return result.ok ? result.options : null;
  };
  return AGENT_OPTION_NAMES.filter(
    (name) => name in flags && !isDeepStrictEqual(effective({ [name]: flags[name] }), effective({})),
  ).map((name) => `--${name} is ${stored[name]?.join() ?? 'not set'}, requested ${flags[name]?.join()}`);
}

function conflict(code: ErrorCode<typeof EXIT.conflict>, text: string, fix: string): TsflannelError {
  return TsflannelError.of(code, EXIT.conflict, text, fix);
}
