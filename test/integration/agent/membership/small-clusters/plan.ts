/** What a seed chooses before its cluster exists: the hosts, and what happens to them in each round. Pure. */
import type { Random } from '../../../../../raft/sim/random.ts';
import { CA_CERTIFICATES_MAX } from '../../../../../src/config/limits.ts';

const HOST_NAMES = ['a', 'b', 'c', 'd', 'e', 'f', 'g'] as const;
/** The demotion, two configurations, and two records of the CA. */
const EXCHANGE_ENTRIES = 5;

export interface Plan {
  /** The voters come first. */
  readonly hosts: readonly string[];
  readonly voters: number;
  /** The learners that join with a binding token. */
  readonly bound: readonly string[];
  readonly rounds: readonly Round[];
}

export type Round =
  | { readonly kind: 'disk-faults' | 'restored-voters' | 'altered-learner' }
  | ({ readonly kind: 'power-cut' } & Cut)
  | { readonly kind: 'absence'; readonly exchanges: number };

/** The moment at which an exchange of voters is interrupted. */
export interface Cut {
  /** The last entry that reaches any disk of a host that crashes. The demotion is the first. */
  readonly entry: number;
  /** The hosts whose disks get that entry. The others end one entry earlier. */
  readonly reaches: 'all' | 'the new voter' | 'some';
  /**
   * True if the leader is too busy to record who may have the CA key, so that the configurations overtake
   * that entry.
   */
  readonly isCaLate: boolean;
  /** False if only some hosts crash. */
  readonly isTotal: boolean;
}

export function planOf(random: Random): Plan {
  const hosts = HOST_NAMES.slice(0, random.integer(1, HOST_NAMES.length));
  const voters = hosts.length < 3 ? 1 : hosts.length > 5 && random.chance(0.25) ? 5 : 3;
  const bound = hosts.slice(voters).filter(() => random.chance(0.3));
  const spares = voters === 1 ? 0 : hosts.length - voters;
  const rounds = Array.from({ length: random.integer(1, 3) }, () => roundOf(random, spares));
  return { hosts, voters, bound, rounds };
}

/** `spares` is the number of learners that can take the place of a voter. */
function roundOf(random: Random, spares: number): Round {
  if (spares === 0) return { kind: 'disk-faults' };
  const rounds: readonly Round[] = [
    { kind: 'disk-faults' },
    { kind: 'disk-faults' },
    { kind: 'restored-voters' },
    { kind: 'altered-learner' },
    { kind: 'power-cut', ...cutOf(random) },
    { kind: 'power-cut', ...cutOf(random) },
    // The absent host is one spare, and the exchanges need another.
    ...(spares > 1 ? [absenceOf(random)] : []),
  ];
  return pick(random, rounds);
}

function cutOf(random: Random): Cut {
  return {
    entry: random.integer(1, EXCHANGE_ENTRIES),
    reaches: pick(random, ['all', 'the new voter', 'the new voter', 'some'] as const),
    isCaLate: random.chance(0.5),
    isTotal: random.chance(0.7),
  };
}

/**
 * Each exchange replaces the CA. Most absences last about as long as the chain of CA certificates, or longer.
 */
function absenceOf(random: Random): Round {
  const fewest = random.chance(0.75) ? CA_CERTIFICATES_MAX - 1 : 1;
  return { kind: 'absence', exchanges: random.integer(fewest, CA_CERTIFICATES_MAX + 4) };
}

export function pick<T>(random: Random, items: readonly T[]): T {
  const item = random.pick(items);
  if (item === undefined) throw new Error('nothing to pick from');
  return item;
}
