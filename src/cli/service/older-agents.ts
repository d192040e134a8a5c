/**
 * Refuses an installation beside agents that are too old for this version. deploy/debian/preinst has the same check,
 * because dpkg runs it before this program is unpacked.
 */
import type { Ask } from '../../api/overview.ts';
import { type HostVersion, isUnsupported, OLDEST_SUPPORTED } from '../../api/versions.ts';
import { mapLimited } from '../../lib/async/map-limited.ts';
import { EXIT, shortList, TsflannelError } from '../../lib/errors.ts';

const ASKED_AT_ONCE = 48;

/**
 * Throws TsflannelError if this host's agent or a responding member is older than OLDEST_SUPPORTED. An agent that does
 * not respond stops nothing, because the installation may be what repairs it.
 */
export async function refuseOlderAgents(ask: Ask): Promise<void> {
  const older = await olderAgents(ask);
  if (older.length === 0) return;
  throw TsflannelError.of(
    'version-too-old',
    EXIT.refused,
    `This version runs only beside ${OLDEST_SUPPORTED} or later, but ${shortList(older)}.`,
    `Upgrade all hosts to ${OLDEST_SUPPORTED} first. Or run "systemctl disable --now tsflannel" on all hosts, install this version on each, and then enable the service again.`,
  );
}

/** A clause for each agent that is too old, such as `db-1 runs 1.1.0`. */
async function olderAgents(ask: Ask): Promise<readonly string[]> {
  const own = await ask('version', {}).catch(unlessRefused);
  if (own === null) return [];
  if (isUnsupported(own.version)) return [`this host runs ${own.version}`];

  const hosts = (await ask('hostVersions', {}).catch(unlessRefused)) ?? [];
  return (await mapLimited(hosts, ASKED_AT_ONCE, (host) => clausesFor(ask, host))).flat();
}

async function clausesFor(ask: Ask, { id, name, version }: HostVersion): Promise<readonly string[]> {
  // A member without a version is switched off, or does not know the query.
  const asked = version === null ? await ask('hostStatus', { id }).catch(unlessRefused) : null;
  if (asked?.reason === 'old') return [`${name} runs an older one`];
  const running = version ?? asked?.status?.version ?? null;
  return isUnsupported(running) ? [`${name} runs ${running}`] : [];
}

function unlessRefused(error: unknown): null {
  if (error instanceof TsflannelError) return null;
  throw error;
}
