/** A process that writes until it is killed, and prints the number of writes after each one. */
import { LevelStorage } from '../../../raft/storage/level.ts';
import { identity } from '../../support/raft/databases.ts';
import { batch, command } from '../../support/raft/storage-contract.ts';

await using storage = await LevelStorage.open(process.argv[2] ?? '', identity);
const { entries, hardState } = await storage.load();
let term = hardState.term + 1;
for (let index = entries.length + 1; ; index++) {
  // A new term from time to time, because that syncs the fence.
  if (index % 10 === 0) term++;
  await storage.write(batch({ term, vote: 1, entries: [command(index, term)] }));
  process.stdout.write(`${index} ${term}\n`);
}
