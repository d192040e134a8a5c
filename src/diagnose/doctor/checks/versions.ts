/** The check of versions: whether the agent runs the installed one, and which hosts need an upgrade. Pure. */
import { problem } from '../../../api/problems/catalogue.ts';
import { compareVersions, isVersion } from '../../../api/versions.ts';
import { FEATURE_LEVEL } from '../../../cluster/state/command.ts';
import { shortList } from '../../../lib/errors.ts';
import type { AgentRecord, Contact, HostRecord } from '../host-record.ts';
import { NO_AGENT, type Verdict } from './verdict.ts';

const THIS_HOST = 'this host';

export function evaluateVersion({ agent, version, contacts }: HostRecord): Verdict {
  if (agent.state !== 'running') return NO_AGENT;

  const names = [...new Set([...olderByVersion(agent), ...olderByFeatureLevel(contacts)])];
  return [
    ...(agent.version === version
      ? []
      : [problem('version-skew', { running: agent.version, installed: version })]),
    ...(names.length === 0 ? [] : [problem('older-hosts', { names })]),
  ];
}

/** Names the hosts that could not be compared, so that a passed check is not taken to cover them. */
export function versionNotes({ agent }: HostRecord): readonly string[] {
  if (agent.state !== 'running') return [];

  const unknown = (agent.versions ?? []).filter(({ version }) => !isVersion(version)).map(({ name }) => name);
  return unknown.length === 0 ? [] : [`no version was received from ${shortList(unknown)}`];
}

function olderByVersion({ versions = [], status }: AgentRecord & { state: 'running' }): readonly string[] {
  const newest =
    versions
      .map(({ version }) => version)
      .filter(isVersion)
      .sort(compareVersions)
      .at(-1) ?? '';
  return versions
    .filter(({ version }) => isVersion(version) && compareVersions(version, newest) < 0)
    .map(({ id, name }) => (id === status.node.id ? THIS_HOST : name));
}

/**
 * The hosts with a lower feature level than the newest. A probe learns the level even of a host with which
 * this host's agent has no session.
 */
function olderByFeatureLevel(contacts: readonly Contact[]): readonly string[] {
  const hosts = [{ name: THIS_HOST, featureLevel: FEATURE_LEVEL }, ...contacts];
  const newest = Math.max(...hosts.map(({ featureLevel }) => featureLevel ?? 0));
  return hosts
    .filter(({ featureLevel }) => featureLevel !== null && featureLevel < newest)
    .map(({ name }) => name);
}
