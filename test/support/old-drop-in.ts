/** Docker's drop-in as the releases up to 0.8.0 wrote it: without the step that refreshes it. */
import { createHash } from 'node:crypto';
import { dropIn, type LeasePlaces } from '../../src/runtime/startup/drop-in.ts';

export function oldDropIn(command: string, places: LeasePlaces): string {
  const [head, current = ''] = dropIn(command, places).split(/^# [0-9a-f]{64}\n/m);
  const settings = current.replace(/^#.*\n.*--refresh.*\n/m, '');
  return `${head}# ${createHash('sha256').update(settings).digest('hex')}\n${settings}`;
}
