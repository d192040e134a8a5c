/** Parses the labels `io.tsflannel.*` that users give their containers. No other file reads them. Pure. */

import {
  ALLOW_FROM_LABEL,
  DNS_LABEL,
  MOVED_LABEL,
  PREFER_LOCAL_LABEL,
  SERVICE_LABEL,
  SHARED_SERVICE_LABEL,
  SPREAD_LABEL,
  VOLUME_LABEL,
} from '../../../config/domain.ts';
import { closestWord } from '../../../config/user-input.ts';
import type { EngineContainer } from '../../../runtime/containers/containers.ts';

export interface LabelSettings {
  /** False if the container is hidden from other hosts. */
  readonly isPublished: boolean;
  /** The name of its service as the user wrote it, which may be invalid; null without one. */
  readonly service: string | null;
  /** Whether its service is meant to have replicas in other Compose projects too. */
  readonly sharesService: boolean;
  /** Whether clients on the container's host should prefer that host's replicas of the service. */
  readonly prefersLocal: boolean;
  /** Whether each host is meant to have its own volumes for this Compose service. */
  readonly hasVolumesPerHost: boolean;
  /** Who may reach the container, as the user wrote it; null without the allow-from label. */
  readonly allowFrom: string | null;
}

/** A label that is ignored, although it was probably meant for tsflannel. */
export type LabelMistake =
  | { readonly kind: 'key'; readonly key: string; readonly meant: string | null }
  | { readonly kind: 'value'; readonly key: string; readonly value: string; readonly expected: string };

interface ValueRule {
  readonly accepts: (value: string) => boolean;
  readonly expected: string;
}

const TRUE: RegExp = /^(true|yes|on|1)$/i;
const FALSE: RegExp = /^(false|no|off|0)$/i;
const BOOLEAN: ValueRule = {
  accepts: (value) => TRUE.test(value) || FALSE.test(value),
  expected: 'true or false',
};
/**
 * The rule for each label's value. Null for a label whose value is checked elsewhere, and reported as a separate
 * problem if invalid.
 */
const VALUE_RULES: ReadonlyMap<string, ValueRule | null> = new Map([
  [DNS_LABEL, BOOLEAN],
  [SERVICE_LABEL, null],
  [SHARED_SERVICE_LABEL, BOOLEAN],
  [PREFER_LOCAL_LABEL, BOOLEAN],
  [VOLUME_LABEL, { accepts: (value) => value === 'per-host', expected: 'per-host' }],
  [SPREAD_LABEL, BOOLEAN],
  [MOVED_LABEL, null],
  [ALLOW_FROM_LABEL, null],
]);
const PREFIX = 'io.tsflannel.';
/** The most mistakes that are reported for one container. */
const MISTAKES_MAX = 8;

export function parseLabels(labels: EngineContainer['labels']): LabelSettings {
  // Trim the values, because `--label-file` keeps the spaces at the end of a line.
  const read = (key: string): string => labels[key]?.trim() ?? '';
  return {
    isPublished: !FALSE.test(read(DNS_LABEL)),
    service: read(SERVICE_LABEL) || null,
    sharesService: TRUE.test(read(SHARED_SERVICE_LABEL)),
    prefersLocal: TRUE.test(read(PREFER_LOCAL_LABEL)),
    hasVolumesPerHost: read(VOLUME_LABEL) === 'per-host',
    allowFrom: labels[ALLOW_FROM_LABEL]?.trim() ?? null,
  };
}

export function labelMistakes(labels: EngineContainer['labels']): readonly LabelMistake[] {
  return Object.entries(labels)
    .flatMap(([key, value]) => mistakeIn(key, value.trim()) ?? [])
    .slice(0, MISTAKES_MAX);
}

function mistakeIn(key: string, value: string): LabelMistake | null {
  const rule = VALUE_RULES.get(key);
  if (rule === undefined) return misspelledKey(key);
  // Accept an empty value, because it is the only way to unset a label of the image.
  if (rule === null || value === '' || rule.accepts(value)) return null;
  return { kind: 'value', key, value, expected: rule.expected };
}

function misspelledKey(key: string): LabelMistake | null {
  if (key.startsWith('com.docker.')) return null;
  // Ignore everything from `:` or `=` on: mixing Compose's list and map notations puts the value into the key.
  const words = key.replace(/[:=].*/s, '').split(/[._/-]/);
  const ownerAt = words.slice(0, 2).findIndex((word) => closestWord(word, ['tsflannel']) !== undefined);
  if (ownerAt < 0) return null;
  const names = [...VALUE_RULES.keys()].map((label) => label.slice(PREFIX.length));
  const name = closestWord(words.slice(ownerAt + 1).join('-'), names);
  if (name !== undefined) return { kind: 'key', key, meant: PREFIX + name };
  return key.toLowerCase().startsWith(PREFIX) ? { kind: 'key', key, meant: null } : null;
}
