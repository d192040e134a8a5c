/**
 * Asks other hosts for their status, to work out a recovery plan. The request is signed and needs no session, so a host
 * without a running replica can send it too. Such a host also reports its own fault in the request, because it does not
 * listen for queries.
 */
import { randomUUID, type X509Certificate } from 'node:crypto';
import {
  type AnonymousSession,
  connectAnonymous,
  type Endpoint,
  TransportError,
} from '../../../raft/index.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { type CaChain, haveCommonCa } from '../certificates/ca-chain.ts';
import { keyOf } from '../certificates/credentials.ts';
import type { Identity } from '../certificates/identity.ts';
import type { Contact, Membership } from '../cluster-file.ts';
import { resolveEndpoints } from '../peers/dns-names.ts';
import { proveIdentity, provesLeadership } from '../rpc/join-proofs.ts';
import type { Fault } from '../rpc/replica-status-protocol.ts';
import { type AnswerOf, encodeRpc, isAnswer, parseRpcAnswer, type RpcRequest } from '../rpc/rpc.ts';
import { nodeIdOf } from '../state/members/member.ts';
import { compareEpochs, type Epoch, hasOutdatedCa } from './epoch-order.ts';
import { requestSigned } from './history-request.ts';
import { contentsIn, type NamedContents } from './losses.ts';
import type { Report } from './recovery-plan.ts';

/** How long a command waits for a host that is switched off. */
const SURVEY_MS = 3_000;

export interface Surveyor {
  readonly identity: Identity;
  readonly membership: Pick<Membership, 'clusterId' | 'replicaId'>;
  readonly epoch: Epoch;
  readonly fault?: Fault | undefined;
}

/**
 * A host to ask for its status. Without an id it is known only by its address, and any host of this epoch may
 * respond there.
 */
export type Asked = Omit<Contact, 'id'> & Partial<Pick<Contact, 'id'>>;

/** The reports of the contacts that respond in time, and prove their keys. */
export async function survey(
  surveyor: Surveyor,
  contacts: readonly Asked[],
  signal?: AbortSignal,
): Promise<readonly Report[]> {
  const asked = contacts.map((contact) => askContact(surveyor, contact, deadline(SURVEY_MS, signal)));
  const reports = await Promise.all(asked);
  return reports.filter((report) => report !== null);
}

/**
 * Fetches the inventory and tokens in the cluster state of each host in `reports`. Hosts that do not respond this
 * time are left out.
 */
export async function requestContents(
  { identity, membership }: { readonly identity: Identity; readonly membership: Membership },
  reports: readonly Report[],
  signal?: AbortSignal,
): Promise<readonly NamedContents[]> {
  const signer = { identity, certificates: membership };
  const query = { wantsInventory: true } as const;

  const requests = reports.map(async ({ id, name, endpoint }) => {
    const response =
      endpoint && (await requestSigned(signer, id, endpoint, query, deadline(SURVEY_MS, signal)));
    const contents = isAnswer(response, 'history') ? contentsIn(response) : null;
    return contents === null ? [] : [{ ...contents, name }];
  });
  return (await Promise.all(requests)).flat();
}

/**
 * Asks one contact for its report, at all its endpoints at once, until one responds. Resolves with null if
 * none does.
 */
async function askContact(surveyor: Surveyor, contact: Asked, signal: AbortSignal): Promise<Report | null> {
  const done = new AbortController();
  if (signal.aborted) return null;
  signal.addEventListener('abort', () => done.abort(), { once: true });

  const attempts = contact.endpoints.map(async (named) => {
    for (const endpoint of await resolveEndpoints([named], done.signal)) {
      const report = await askAt(endpoint, surveyor, contact, done.signal);
      if (report === null) continue;
      done.abort();
      return report;
    }
    return null;
  });
  return (await Promise.all(attempts)).find((report) => report !== null) ?? null;
}

/** The host at an endpoint, as its certificate and its response to a probe show it. */
interface Responder {
  readonly contact: Contact;
  readonly epoch: Epoch;
  readonly probe: AnswerOf<'probe'>;
}

/**
 * Asks a contact for its report at one endpoint. Resolves with null unless that contact responds there, from
 * this cluster.
 */
async function askAt(
  endpoint: Endpoint,
  surveyor: Surveyor,
  contact: Asked,
  signal: AbortSignal,
): Promise<Report | null> {
  const { identity, membership } = surveyor;
  let cas: CaChain = [];
  let id = identity.nodeId;
  const verify = (leaf: X509Certificate, issuers: CaChain): boolean => {
    cas = issuers;
    id = nodeIdOf(keyOf(leaf));
    if (contact.id !== undefined) return id === contact.id;
    return haveCommonCa(cas, surveyor.epoch.cas) && id !== identity.nodeId;
  };

  try {
    using session = await connectAnonymous(endpoint, { verify, signal });
    const probe = await ask(session, { method: 'probe' }, signal);
    if (!isAnswer(probe, 'probe') || probe.clusterId !== membership.clusterId) return null;

    // Ignore a later epoch from an untrusted host: a learner could invent one to lure this host into its own cluster.
    const epoch = { number: probe.epoch, cas };
    if (compareEpochs(epoch, surveyor.epoch) > 0 && !contact.isTrusted) return null;

    const responder = { contact: { ...contact, id }, epoch, probe };
    return { ...(await requestStatus(session, surveyor, responder, signal)), endpoint };
  } catch (error) {
    if (error instanceof TransportError) return null;
    throw error;
  }
}

async function requestStatus(
  session: AnonymousSession,
  { identity, membership, fault, epoch: ownEpoch }: Surveyor,
  responder: Responder,
  signal: AbortSignal,
): Promise<Report> {
  const requestId = randomUUID();
  const signed = { requestId, ...proveIdentity('standing', identity, requestId, session) };
  const request = {
    method: 'standing',
    ...signed,
    replica: membership.replicaId,
    ...(fault && { fault }),
  } as const;
  const answer = await ask(session, request, signal);
  const response = isAnswer(answer, 'standing') ? answer : null;

  // A host on record as a learner may have been promoted while this host was away. It counts as a voter if it proves
  // its leadership with the CA key.
  const { contact, epoch, probe } = responder;
  const mayBeVoter =
    contact.isTrusted ||
    (haveCommonCa(epoch.cas, ownEpoch.cas) && provesLeadership(probe, epoch.cas[0], session));

  // A leader without a record of this host has continued from a backup, however short its log is.
  const hasDiverged = response?.hasDiverged === true || (response?.sender === 'unknown' && probe.isLeader);

  return {
    ...reportOf(responder, response, mayBeVoter),
    objections: { rolledBackOrDamaged: response?.standing?.unfit ?? [], hasDiverged },
    hasUnverifiableLeader: !mayBeVoter && probe.leader !== null && hasOutdatedCa(ownEpoch, epoch),
  };
}

async function ask(
  session: AnonymousSession,
  request: RpcRequest,
  signal: AbortSignal,
): Promise<ReturnType<typeof parseRpcAnswer>> {
  return parseRpcAnswer(await session.request(encodeRpc(request), { signal }));
}

/**
 * Builds a host's report from its responses. `response` is null if the host's version does not know the
 * request.
 */
function reportOf(
  { contact, epoch, probe }: Responder,
  response: AnswerOf<'standing'> | null,
  mayBeVoter: boolean,
): Report {
  const { id, name, role } = contact;
  const { sender = 'member', standing: status } = response ?? {};
  const { lastTerm = 0, lastIndex = 0 } = status ?? {};
  const ofItself = { id, name, epoch, role, lastTerm, lastIndex, voters: [], rolledBackOrDamaged: [] };

  // A learner is believed only about itself. Otherwise it could call a voter a clone, and have that voter purge its data.
  if (!mayBeVoter) return { ...ofItself, hasQuorum: false, sender: sender === 'unknown' ? sender : 'member' };
  if (status !== undefined) {
    const { unfit: rolledBackOrDamaged, ...rest } = status;
    return { ...rest, rolledBackOrDamaged, id, epoch, sender };
  }

  // A voter withholds its status from a host that it does not know, so its response to the probe is all there is.
  const hasQuorum = probe.leader !== null || probe.isLeader;
  return { ...ofItself, hasQuorum, sender, role: probe.isLeader ? 'voter' : role };
}
