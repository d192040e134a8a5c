/** Keeps V8's heap and glibc's arenas small in an agent's process. */
import { limitV8Memory, limitV8MemoryOfLongStart } from '../../lib/program/v8-memory.ts';
import { startTrimming } from '../../linux/syscalls/malloc-trim.ts';
import type { MemoryLimits } from '../context.ts';

export const memoryLimits: MemoryLimits = {
  onStart(): void {
    limitV8MemoryOfLongStart();
    startTrimming();
  },
  onReady: limitV8Memory,
};
