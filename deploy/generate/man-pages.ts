/** Writes the man pages of all commands into a directory, for the packages: `node dist/deploy/generate/man-pages.js DIR`. */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { manPages } from '../../src/cli/man-pages.ts';
import { loadCommands } from '../../src/cli/program.ts';
import { programVersion } from '../../src/lib/program/version.ts';

const [directory] = process.argv.slice(2);
if (directory === undefined) throw new Error('usage: man-pages DIR');
mkdirSync(directory, { recursive: true });
for (const [name, text] of manPages(await loadCommands(), programVersion()))
  writeFileSync(join(directory, name), text);
