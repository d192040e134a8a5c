/** Keeps the memory of a long-running process close to what it uses. */
import { setFlagsFromString } from 'node:v8';

const GROWTH_PERCENT = 100;
/** From this version on, V8 has a second, smaller optimising compiler. */
const FIRST_NODE_WITH_MAGLEV = 24;

/** Call it after the start, because a changed flag voids the compile caches of Node's modules. */
export function limitV8Memory(): void {
  // On a host with much memory, V8 lets the heap grow to four times its live data before it collects. This makes that twice.
  setFlagsFromString(`--heap-growing-percent=${GROWTH_PERCENT}`);
  // The large compiler takes 5 to 12 MB. Where it is the only one, a DNS lookup would cost 70 % more without it.
  if (Number.parseInt(process.versions.node, 10) >= FIRST_NODE_WITH_MAGLEV) setFlagsFromString('--no-opt');
}
