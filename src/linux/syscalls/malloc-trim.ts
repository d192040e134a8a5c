/**
 * Has glibc return freed memory to the kernel. Otherwise each thread's arena stays at its peak size, such as after
 * filling the compile cache. Calls are used instead of MALLOC_ environment variables, because they work however the
 * agent is started, and child processes do not inherit them.
 */
import { glibcMalloc, type Malloc } from './libc.ts';

const M_TRIM_THRESHOLD = -1;
/**
 * The free space that glibc keeps at the end of an arena. Unless it is set, glibc raises this threshold to twice the
 * largest block freed.
 */
const KEPT_BYTES: number = 256 << 10;
const TRIM_EVERY_MS = 10_000;

/**
 * Trims memory periodically until the process ends. Does nothing with another C library, such as musl, which
 * returns memory by itself.
 */
export function startTrimming(malloc: Malloc | null = glibcMalloc()): void {
  if (malloc === null) return;
  // `malloc_trim` releases the gaps in all arenas, but the free end of the main arena only. The threshold covers the
  // others.
  malloc.mallopt(M_TRIM_THRESHOLD, KEPT_BYTES);
  setInterval(() => malloc.trim(0), TRIM_EVERY_MS).unref();
}
