/**
 * Keeps V8's heap of a long-running process close to what it uses. The flags are set from inside, because the program has
 * several launchers, and flags on their command lines would each need another compile cache.
 *
 * No collection is forced: that would stop the event loop for all of its 80 ms, whereas V8's own collections mark in
 * the background.
 */
import { PerformanceObserver } from 'node:perf_hooks';
import { getHeapSpaceStatistics, type HeapSpaceInfo, setFlagsFromString } from 'node:v8';

const OLD_GROWTH_PERCENT = 30;
/**
 * The least ratio of the old generation's data to the young generation's capacity at which the young
 * generation may double.
 */
const OLD_TO_YOUNG_MIN = 10;
/**
 * How long V8 optimises for size after the start. By then it has made the two or three collections that
 * follow a start.
 */
const AFTER_START_MS = 30_000;
const LONG_START_MS = 1_000;

let isGrowthLimited = false;

type Space = Pick<HeapSpaceInfo, 'space_name' | 'space_used_size' | 'space_available_size'>;

/**
 * Limits the heap's growth if startup takes longer than LONG_START_MS, as in a cluster of thousands of hosts. A usual
 * startup ends before the timer fires.
 */
export function limitV8MemoryOfLongStart(): void {
  setTimeout(limitGrowth, LONG_START_MS).unref();
}

/**
 * Sets the V8 flags that keep the heap small. Call it after the start, because a changed flag invalidates the
 * compile caches of Node's modules.
 */
export function limitV8Memory(): void {
  limitGrowth();
  // Turn off the large optimising compiler, which takes 5 to 12 MB. The smaller one, Maglev, stays on.
  setFlagsFromString('--no-opt');
  shrinkAfterStart();
}

function limitGrowth(): void {
  if (isGrowthLimited) return;
  isGrowthLimited = true;
  // On a host with much memory, V8 lets the old generation grow to four times its live data before it collects.
  setFlagsFromString(`--heap-growing-percent=${OLD_GROWTH_PERCENT}`);
  // Waking other threads costs more than collecting a small young generation.
  setFlagsFromString('--no-parallel-scavenge');
  limitYoungGeneration();
}

/**
 * Makes V8 free unused bytecode soon after startup. The compile cache loads the bytecode of every function, of which 7
 * MB are needed only for startup or by other commands. V8 normally frees bytecode that has not run for six full
 * garbage collections, but an idle process does not collect that often. So for AFTER_START_MS, one collection is
 * enough, and it also compacts the heap. A function whose bytecode was freed is compiled again at its next call.
 */
function shrinkAfterStart(): void {
  setFlagsFromString('--optimize-for-size --bytecode-old-age=1');
  setTimeout(() => setFlagsFromString('--no-optimize-for-size --bytecode-old-age=6'), AFTER_START_MS).unref();
}

/**
 * Keeps the young generation small while the heap is small. Under steady work, V8 doubles the young generation up to its
 * limit, however small the heap is. That limit is fixed when Node starts, but the factor of growth
 * is read at each collection.
 */
function limitYoungGeneration(): void {
  let factor: number | undefined;
  const adjust = (): void => {
    const wanted = youngGrowthFactor(getHeapSpaceStatistics());
    if (wanted !== factor) setFlagsFromString(`--semi-space-growth-factor=${wanted}`);
    factor = wanted;
  };
  adjust();
  new PerformanceObserver(adjust).observe({ type: 'gc' });
}

/**
 * The growth factor of the young generation: 2 if it may double, and 1 if not. That depends on the size of the old
 * generation, because a large cluster needs a larger young one.
 */
export function youngGrowthFactor(spaces: readonly Space[]): 1 | 2 {
  const young = spaces.find(({ space_name }) => space_name === 'new_space');
  const old = spaces.find(({ space_name }) => space_name === 'old_space');
  if (young === undefined || old === undefined) return 2;
  const capacity = young.space_used_size + young.space_available_size;
  return old.space_used_size >= OLD_TO_YOUNG_MIN * capacity ? 2 : 1;
}
