/** Programs that a machine may lack, and that only root can install. */
import { spawnSync } from 'node:child_process';
import type { TestContext } from 'vitest';

export function isInstalled(program: string): boolean {
  return spawnSync('sh', ['-c', 'command -v "$0"', program]).status === 0;
}

/** Skips a test unless a program is installed. The full run installs it, and counts a skipped test as failed. */
export function needProgram(context: TestContext, program: string): void {
  context.skip(!isInstalled(program), `needs ${program}`);
}
