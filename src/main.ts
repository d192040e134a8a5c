/**
 * Composition root: gives the command line what only the agent can do, and ends with its exit code. deploy/bundle.mjs
 * bundles this file in a format that has no top-level await.
 */
import { runCli } from './cli/run.ts';

void runCli(process.argv, {
  launcher: async () => (await import('./agent/launcher.ts')).launcher,
  teardown: async (options) => await (await import('./operations/down.ts')).teardown(options),
  recovery: async () => (await import('./membership/recovery.ts')).recovery,
}).then((code) => process.exit(code));
