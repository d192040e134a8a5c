/** `spread`: runs a Compose project across hosts. */
import type { CommandSpec } from '../command-tree.ts';
import { YES } from '../options.ts';
import { applyPlacement, DRY_RUN, PLACEMENT_EXAMPLES, PLACEMENT_OPTIONS, WAIT_MS } from '../spread/place.ts';

export const spread: CommandSpec = {
  usage: 'spread <host...>',
  synopsis: 'HOST[=SERVICE,...]...',
  summary: 'run a Compose project across hosts; repeat it on each host',
  options: [
    DRY_RUN,
    ...PLACEMENT_OPTIONS,
    { ...YES, help: 'continue although data stays behind, or mounts, ports or files change' },
  ],
  timeoutHelp: `how long to wait for a network or a dependency (default ${WAIT_MS / 60_000}m)`,
  examples: PLACEMENT_EXAMPLES,
  run: applyPlacement,
};
