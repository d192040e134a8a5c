/** The health of containers, services and hosts, in words and as a tone. Each tone has its own colour and shape. Pure. */
import type { Container } from '../../../api/applications.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import type { HostView } from '../../network-view.ts';

/** Worst first. `stale`: the state is the last known one. `off`: stopped without an error. */
const TONES = ['bad', 'stale', 'warn', 'off', 'good'] as const;
export type Tone = (typeof TONES)[number];

export interface Condition {
  readonly tone: Tone;
  readonly text: string;
}

/** A container, with `isMissed` set if other containers try to reach it and fail. */
export type RatedContainer = Container & { readonly isMissed?: boolean };

/** The condition shown for a container. A stopped one is a fault only while others need it. */
export function containerCondition(container: RatedContainer): Condition {
  const { tone, text } = ownCondition(container);
  return { tone: container.isMissed && tone !== 'good' ? 'bad' : tone, text };
}

/** Whether the container counts as a finished job: it has exited with code 0, and no client misses it. */
function isFinished({ state, exitCode, stale, removed, outOfMemory, isMissed }: RatedContainer): boolean {
  return state === 'stopped' && exitCode === 0 && !(stale || removed || outOfMemory || isMissed);
}

function ownCondition(container: RatedContainer): Condition {
  const { stale, state, health, exitCode, removed, outOfMemory } = container;
  if (stale) return { tone: 'stale', text: container.unavailable ? 'unavailable' : 'out of contact' };
  if (removed) return { tone: 'off', text: 'removed' };
  if (isFinished(container)) return { tone: 'off', text: 'finished' };
  if (state === 'restarting') return { tone: 'bad', text: 'crash loop' };
  if (state === 'stopped')
    return { tone: exitCode ? 'warn' : 'off', text: outOfMemory ? 'out of memory' : state };
  if (state === 'paused') return { tone: 'warn', text: state };
  if (health === 'unhealthy') return { tone: 'bad', text: health };
  return health === 'starting' ? { tone: 'warn', text: health } : { tone: 'good', text: 'running' };
}

/** The state of some containers: `running`, `1 of 3 unhealthy`, `2 running, 1 finished`. */
export function groupCondition(containers: readonly Container[]): Condition {
  const unfinished = containers.filter((container) => !isFinished(container));
  const finished = containers.length - unfinished.length;
  if (finished === 0 || unfinished.length === 0) return worstCondition(containers);
  const worst = worstCondition(unfinished);
  if (worst.tone !== 'good') return worst;
  return {
    tone: 'good',
    text: `${unfinished.length.toLocaleString('en')} running, ${finished.toLocaleString('en')} finished`,
  };
}

function worstCondition(containers: readonly Container[]): Condition {
  const conditions = containers.map(containerCondition).sort((a, b) => rank(a.tone) - rank(b.tone));
  const [same] = groupBy(conditions, ({ text }) => text).values();
  if (same === undefined) return { tone: 'off', text: 'no containers' };
  const [{ tone, text }] = same;
  if (containers.length === 1) return { tone, text };
  const share = same.length === containers.length ? '' : ` of ${containers.length.toLocaleString('en')}`;
  return { tone, text: `${same.length.toLocaleString('en')}${share} ${text}` };
}

/** The sort key of a tone: the worst has the lowest. */
export function rank(tone: Tone): number {
  return TONES.indexOf(tone);
}

export const HOST_CONDITIONS: Readonly<Record<HostView['health'], Condition>> = {
  healthy: { tone: 'good', text: 'healthy' },
  degraded: { tone: 'warn', text: 'degraded' },
  'no-quorum': { tone: 'bad', text: 'no quorum' },
  silent: { tone: 'bad', text: 'not responding' },
  unknown: { tone: 'stale', text: 'unknown' },
  gone: { tone: 'off', text: 'gone' },
  maintenance: { tone: 'off', text: 'in maintenance' },
  old: { tone: 'stale', text: 'older version' },
};
