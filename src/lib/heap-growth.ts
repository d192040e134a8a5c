/** Keeps the memory of a long-running process close to what it uses. */
import { setFlagsFromString } from 'node:v8';

const GROWTH_PERCENT = 100;

/**
 * On a host with much memory, V8 lets the heap grow to four times its live data before it collects. This
 * makes that twice. Call it after the start, because a changed flag voids the compile caches of Node's modules.
 */
export function limitHeapGrowth(): void {
  setFlagsFromString(`--heap-growing-percent=${GROWTH_PERCENT}`);
}
