/** The recovery plan for a host whose replica is not running. It asks the hosts in cluster.json, and opens no database. */
import { join } from 'node:path';
import { type Losses, withLosses } from '../../api/problems/losses.ts';
import { type Step, stepText } from '../../api/problems/recovery-steps.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type Identity, loadIdentity } from '../certificates/identity.ts';
import { type Contact, loadClusterFile, type Membership } from '../cluster-file.ts';
import { namedEndpoints } from '../peers/dns-names.ts';
import { epochOf } from './epoch-order.ts';
import { lossesOf } from './losses.ts';
import { COPY_MARK_FILE, type Mark, readMark } from './marks.ts';
import { type DataAtRisk, dataAtRiskOf, type Report, recoveryPlan } from './recovery-plan.ts';
import { type Asked, requestContents, survey } from './survey.ts';

export interface StoppedHost {
  readonly identity: Identity;
  readonly membership: Membership;
  readonly name: string;
  /**
   * What is wrong with the data directory; null if only a user has declared it outdated, by running `rejoin`.
   */
  readonly fault: 'rolled-back' | 'damaged' | null;
  /** The hosts to ask, in place of those in cluster.json. */
  readonly contacts?: readonly Contact[] | undefined;
}

export interface Prognosis {
  readonly step: Step;
  /** True if any other host has responded. */
  readonly hasResponses: boolean;
  readonly dataAtRisk: DataAtRisk | null;
}

/**
 * Asks the other hosts for their status, and works out this host's next step. The request also tells them of
 * this host's fault. `own` stands in for the report that this host's agent would give.
 */
export async function prognosisOf(host: StoppedHost, own?: Report, signal?: AbortSignal): Promise<Prognosis> {
  const { identity, membership, name, fault: kind } = host;
  const { nodeId: id } = identity;
  const epoch = epochOf(membership.epoch, membership.caCert);
  const rolledBackOrDamaged = membership.rolledBack?.unfit ?? [];
  const { contacts, detector, detectorByAddress } = hostsToAsk(host);

  const fault = kind && {
    kind,
    epoch: membership.epoch,
    unfit: rolledBackOrDamaged,
    ...(detector && { witness: detector.id }),
  };
  const asked = detectorByAddress === undefined ? contacts : [...contacts, detectorByAddress];
  const reports = await survey({ identity, membership, epoch, fault: fault ?? undefined }, asked, signal);

  // Responses are matched to hosts by id. If only the address of the host that detected the rollback is known, that
  // host counts as missing only when no host at all has responded.
  const missingByAddress =
    detectorByAddress !== undefined && reports.length === 0 ? [{ id: '', name: detectorByAddress.name }] : [];
  const isVoter = membership.known.some(({ nodeId }) => nodeId === id);
  const step = recoveryPlan({
    kind: 'outside',
    host: { id, name, epoch },
    self: kind === 'damaged' ? null : { host: name, isLearner: !isVoter },
    voters: [...(isVoter ? [{ id, name }] : []), ...contacts.filter(({ role }) => role === 'voter')],
    detectors: detector === undefined ? missingByAddress : [detector],
    rolledBackOrDamaged,
    asked: [...contacts, ...missingByAddress].map((contact) => contact.id),
    reports: own === undefined ? reports : [own, ...reports],
  });
  return { step, hasResponses: reports.length > 0, dataAtRisk: dataAtRiskOf(step, reports) };
}

interface HostsToAsk {
  readonly contacts: readonly Contact[];
  /** The contact that has detected the rollback, because it has seen a later state of this host. */
  readonly detector?: Contact | undefined;
  /**
   * The host that has detected the rollback, if this host knows only its address, because the rolled-back state dates
   * from before the detector joined.
   */
  readonly detectorByAddress?: Asked;
}

function hostsToAsk(host: StoppedHost): HostsToAsk {
  const { rolledBack } = host.membership;
  const recorded = host.contacts ?? rolledBack?.contacts ?? [];
  const contacts = recorded.length > 0 ? recorded : knownVoters(host);

  const detector = contacts.find(({ name }) => name === rolledBack?.witness);
  if (rolledBack === undefined || detector !== undefined) return { contacts, detector };

  const { witness: name, endpoint } = rolledBack;
  return { contacts, detectorByAddress: { name, role: 'learner', isTrusted: true, endpoints: [endpoint] } };
}

/**
 * The changes that the advised step would discard; null if no data is at risk, or if the host whose state would be
 * kept no longer responds.
 */
export async function lossesIn(
  { dataAtRisk }: Prognosis,
  host: StoppedHost,
  signal?: AbortSignal,
): Promise<Losses | null> {
  if (dataAtRisk === null) return null;
  const [[kept], others] = await Promise.all([
    requestContents(host, [dataAtRisk.kept], signal),
    requestContents(host, dataAtRisk.others, signal),
  ]);
  return kept === undefined ? null : { kept: kept.name, losses: lossesOf(kept, others) };
}

/** The voters in cluster.json, for a host without member records. They are named by their addresses. */
function knownVoters({ identity, membership }: StoppedHost): readonly Contact[] {
  const { known, rolledBack } = membership;
  const others = known.filter(({ nodeId }) => nodeId !== identity.nodeId);
  return others.map((voter) => {
    const { nodeId: id, endpoint, localAddress } = voter;
    const local = localAddress === undefined ? [] : [{ host: localAddress, port: endpoint.port }];
    const name = endpoint.host === rolledBack?.endpoint.host ? rolledBack.witness : endpoint.host;
    return {
      id,
      name,
      role: 'voter',
      isTrusted: true,
      endpoints: [endpoint, ...local, ...namedEndpoints([voter])],
    };
  });
}

/** Why no agent starts from a data directory, and what to do. */
export interface MarkAdvice {
  readonly text: string;
  readonly fix: string;
}

/**
 * The advice for a data directory that is marked as rolled back or copied; null if it has no mark, or cannot
 * be read.
 */
export async function readMarkAdvice(dataDir: string, signal?: AbortSignal): Promise<MarkAdvice | null> {
  const membership = await loadClusterFile(dataDir).catch(() => null);
  if (membership?.state !== 'member') return null;

  const mark = await readMark(dataDir, membership).catch(() => null);
  const identity = mark && (await loadIdentity(dataDir).catch(() => null));
  if (mark === null || identity === null) return null;
  if (mark.kind === 'copy') return copyAdvice(dataDir);

  const host: StoppedHost = { identity, membership, name: mark.rollback.name, fault: 'rolled-back' };
  const prognosis = await prognosisOf(host, undefined, signal);
  const losses = await lossesIn(prognosis, host, signal);
  return { text: withLosses(markText(dataDir, mark), losses), fix: rollbackFix(prognosis.step) };
}

/**
 * The error that ends an agent whose data directory is marked. `readMarkAdvice` gives the full advice once
 * the agent has closed its sessions.
 */
export function markError(dataDir: string, mark: Mark): TsflannelError {
  const fix =
    mark.kind === 'copy' ? copyAdvice(dataDir).fix : 'Run "tsflannel status" here for the steps to recover.';
  return TsflannelError.of('rolled-back', EXIT.refused, markText(dataDir, mark), fix);
}

/**
 * The error for a copied data directory whose original machine still serves the subnet, but runs no agent. The
 * directory is not marked as a copy, because the original may be about to be shut down permanently.
 */
export function subnetInUse(dataDir: string): TsflannelError {
  return TsflannelError.of(
    'rolled-back',
    EXIT.refused,
    `The data directory ${dataDir} was rolled back or copied: another machine still serves its subnet.`,
    `${copyStep()} If this machine replaces that one, shut the other one down or run "tsflannel down" there instead.`,
  );
}

function rollbackFix(step: Step): string {
  // Add a warning for clones. A clone goes undetected while its original is switched off, and these steps would let
  // it replace the original.
  const mayBeClone = step.kind === 'rejoin' || step.kind === 'join' || step.kind === 'join-with-new-ca';
  const forClone =
    ' On a clone of another host, run "tsflannel down --purge" instead, and join as a new host.';
  return `${stepText(step)}${mayBeClone ? forClone : ''}`;
}

function copyAdvice(dataDir: string): MarkAdvice {
  const file = join(dataDir, COPY_MARK_FILE);
  return {
    text: markText(dataDir, { kind: 'copy' }),
    fix: `${copyStep()} If the original is permanently gone and this machine replaces it, delete ${file} instead.`,
  };
}

function copyStep(): string {
  return stepText(recoveryPlan({ kind: 'copy' }));
}

function markText(dataDir: string, mark: Mark): string {
  return mark.kind === 'copy'
    ? `The data directory ${dataDir} was rolled back or copied: the original host is running on another machine.`
    : `The data directory ${dataDir} is older than ${mark.rollback.witness} expects: it was rolled back or copied.`;
}
