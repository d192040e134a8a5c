/**
 * Asks other hosts where they stand, for the way back. The request is signed and needs no session, so a host without a
 * replica can send it too. Such a host also tells the others of its fault that way, because nobody can ask it.
 */
import { randomUUID, type X509Certificate } from 'node:crypto';
import {
  type AnonymousSession,
  connectAnonymous,
  type Endpoint,
  TransportError,
} from '../../../raft/index.ts';
import { deadline } from '../../lib/deadline.ts';
import { haveCommonCa } from '../certificates/ca-chain.ts';
import { keyOf } from '../certificates/credentials.ts';
import type { Identity } from '../certificates/identity.ts';
import type { Contact, Membership } from '../cluster-file.ts';
import { resolveEndpoints } from '../peers/dns-names.ts';
import { proveIdentity, provesLeadership } from '../rpc/join-proofs.ts';
import { type AnswerOf, encodeRpc, isAnswer, parseRpcAnswer, type RpcRequest } from '../rpc/rpc.ts';
import type { Fault } from '../rpc/standing-protocol.ts';
import { nodeIdOf } from '../state/members/member.ts';
import { compareEpochs, type Epoch, hasOutdatedCa } from './epoch-order.ts';
import { requestSigned } from './history-request.ts';
import { contentsIn, type NamedContents } from './losses.ts';
import type { Report } from './way-back.ts';

/** How long a command waits for a host that is switched off. */
const SURVEY_MS = 3_000;

export interface Surveyor {
  readonly identity: Identity;
  readonly membership: Pick<Membership, 'clusterId' | 'replicaId'>;
  readonly epoch: Epoch;
  readonly fault?: Fault | undefined;
}

/** Without an id, any host counts whose certificate is of this host's epoch. */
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

/** The contents of the hosts that have responded to a survey, as far as they respond again. */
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

/** Tries all endpoints at once, until one responds. */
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

async function askAt(
  endpoint: Endpoint,
  surveyor: Surveyor,
  contact: Asked,
  signal: AbortSignal,
): Promise<Report | null> {
  const { identity, membership, fault } = surveyor;
  let cas: readonly X509Certificate[] = [];
  let id = identity.nodeId;
  const sharesCa = (): boolean => haveCommonCa(cas, surveyor.epoch.cas);
  const verify = (leaf: X509Certificate, issuers: readonly X509Certificate[]): boolean => {
    cas = issuers;
    id = nodeIdOf(keyOf(leaf));
    return contact.id === undefined ? sharesCa() && id !== identity.nodeId : id === contact.id;
  };
  try {
    using session = await connectAnonymous(endpoint, { verify, signal });
    const probe = await ask(session, { method: 'probe' }, signal);
    if (!isAnswer(probe, 'probe') || probe.clusterId !== membership.clusterId) return null;
    const epoch = { number: probe.epoch, cas };
    const lead = compareEpochs(epoch, surveyor.epoch);
    // Otherwise any learner could have a host join a cluster of its own making.
    if (lead > 0 && !contact.isTrusted) return null;
    const requestId = randomUUID();
    const signed = { requestId, ...proveIdentity('standing', identity, requestId, session) };
    const request = {
      method: 'standing',
      ...signed,
      replica: membership.replicaId,
      ...(fault && { fault }),
    } as const;
    const response = await ask(session, request, signal);
    const mayBeVoter = contact.isTrusted || (sharesCa() && provesLeadership(probe, cas[0], session));
    const answer = isAnswer(response, 'standing') ? response : null;
    const objections = { unfit: answer?.standing?.unfit ?? [], hasDiverged: answer?.hasDiverged === true };
    const hasUnverifiableLeader =
      !mayBeVoter && probe.leader !== null && hasOutdatedCa(surveyor.epoch, epoch);
    const report = reportOf({ ...contact, id }, epoch, probe, answer, mayBeVoter);
    return { ...report, endpoint, objections, hasUnverifiableLeader };
  } catch (error) {
    if (error instanceof TransportError) return null;
    throw error;
  }
}

async function ask(
  session: AnonymousSession,
  request: RpcRequest,
  signal: AbortSignal,
): Promise<ReturnType<typeof parseRpcAnswer>> {
  return parseRpcAnswer(await session.request(encodeRpc(request), { signal }));
}

/** `response` is null if the host's version does not know the request. */
function reportOf(
  contact: Contact,
  epoch: Epoch,
  probe: AnswerOf<'probe'>,
  response: AnswerOf<'standing'> | null,
  mayBeVoter: boolean,
): Report {
  const { id, name, role } = contact;
  const { sender = 'member', standing } = response ?? {};
  const { lastTerm = 0, lastIndex = 0 } = standing ?? {};
  const ofItself = { id, name, epoch, role, lastTerm, lastIndex, voters: [], unfit: [] };
  // A learner speaks only for itself. It could otherwise have a voter advise its own deletion.
  if (!mayBeVoter) return { ...ofItself, hasQuorum: false, sender: sender === 'unknown' ? sender : 'member' };
  if (standing !== undefined) return { ...standing, id, epoch, sender };
  const hasQuorum = probe.leader !== null || probe.isLeader;
  return { ...ofItself, hasQuorum, sender, role: probe.isLeader ? 'voter' : role };
}
