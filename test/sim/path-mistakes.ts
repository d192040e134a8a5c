/**
 * Mistakes to plant in the selection of paths, each a change of one line of a compiled module. `find` must occur exactly once
 * in the file, so that a mistake whose line has changed fails instead of proving nothing.
 */
export interface PathMistake {
  readonly name: string;
  /** The module in dist/src/dataplane/paths. */
  readonly file: string;
  readonly find: string;
  readonly replace: string;
  /** True if the mistake shows only among hundreds of peers. */
  readonly needsFleet?: true;
}

export const PATH_MISTAKES: readonly PathMistake[] = [
  {
    name: 'a dead path is never left',
    file: 'path-selection.js',
    find: 'return answered !== null && lastLossSentMs >= answered;',
    replace: 'return false;',
  },
  {
    name: 'a return without proof',
    file: 'path-selection.js',
    find: 'return evidence.upForMs(nowMs) >= RETURN_UP_MS && evidence.repliesSinceUp >= RETURN_REPLIES;',
    replace: 'return true;',
  },
  {
    name: 'a return as often as there is proof',
    file: 'path-selection.js',
    find: 'nowMs - returnedAtMs < RETURN_PAUSE_MS',
    replace: 'nowMs < returnedAtMs',
  },
  {
    name: 'a path that a policy silences is not taken by the lookup',
    file: 'path-selection.js',
    find: 'return !hasFailed && possible.every(isDeadFromStart);',
    replace: 'return false;',
  },
  {
    name: 'a restart forgets what is in the kernel',
    file: 'path-table.js',
    find: 'inherited.get(subnet)',
    replace: 'undefined',
  },
  {
    name: 'a restart forgets how long packets may be',
    file: 'path-table.js',
    find: 'inherited?.kind === setup.kind ? inherited.mtu : null',
    replace: 'null',
  },
  {
    name: 'one lost probe is a dead path',
    file: 'evidence.js',
    find: 'if (this.#lossesInRow.length >= this.#lossesOfDeadPath())',
    replace: 'if (this.#lossesInRow.length >= 1)',
  },
  {
    name: 'a row of losses never ends',
    file: 'evidence.js',
    find: 'this.#lossesInRow = this.#lossesInRow.filter((lost) => lost > sentMs);',
    replace: '',
  },
  {
    name: 'nobody asks the other path when the used one falls silent',
    file: 'probe-rate.js',
    find: 'if (isReplacementWanted(own, used.evidence, nowMs))',
    replace: 'return regular(UNUSED_MS); if (false)',
  },
  {
    name: 'probes without a bound',
    file: 'probe-rate.js',
    find: 'else\n            return false;',
    replace: '',
    needsFleet: true,
  },
  {
    name: 'the length in use is never looked at again',
    file: 'path-table.js',
    find: 'return isDue && nowMs >=',
    replace: 'return false && nowMs >=',
  },
  {
    name: 'what a search found is not used',
    file: 'path-mtu.js',
    find: 'return this.#limit ?? this.#linkMtu;',
    replace: 'return this.#linkMtu;',
  },
];
