import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { expect, it } from 'vitest';
import { EMPTY_STATE } from '../../../raft/core/bootstrap.ts';
import { Random } from '../../../raft/sim/random.ts';
import { LevelStorage } from '../../../raft/storage/level.ts';
import { Databases, identity } from '../../support/raft/databases.ts';

const KILLS = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 300 : 6;
const WRITER = fileURLToPath(new URL('../../../dist/test/sim/storage/writer.js', import.meta.url));

/** Lets the process make this many writes, kills it with SIGKILL, and returns the last line that it printed. */
async function killAfter(directory: string, writes: number): Promise<string> {
  const child = spawn(process.execPath, [WRITER, directory], { stdio: ['ignore', 'pipe', 'inherit'] });
  const lines: string[] = [];
  createInterface({ input: child.stdout }).on('line', (line) => {
    if (lines.push(line) === writes) child.kill('SIGKILL');
  });
  await once(child, 'close');
  return lines.at(-1) ?? '';
}

it('a killed process restarts with an intact database and all acknowledged writes', async () => {
  await using databases = await Databases.make();
  const directory = databases.path();
  await (await LevelStorage.create(directory, identity, EMPTY_STATE)).close();
  const random = new Random(1);
  for (let kill = 0; kill < KILLS; kill++) {
    const said = (await killAfter(directory, random.integer(1, 40))).split(' ').map(Number);
    await using storage = await LevelStorage.open(directory, identity);
    const { entries, hardState } = await storage.load();
    // The disk may hold one write more than the process could report.
    expect(entries.length - (said[0] ?? 0)).toBeOneOf([0, 1]);
    expect(hardState.term - (said[1] ?? 0)).toBeOneOf([0, 1]);
  }
});
