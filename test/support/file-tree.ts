/** A temporary directory that stands for the root file system of a host. */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { onTestFinished } from 'vitest';

export class FileTree {
  readonly root: string = mkdtempSync(join(tmpdir(), 'tsflannel-root-'));

  /** Creates the tree with these files. It is removed when the running test ends. */
  constructor(files: Readonly<Record<string, string>> = {}) {
    onTestFinished(() => rmSync(this.root, { recursive: true }));
    for (const [name, text] of Object.entries(files)) this.write(name, text);
  }

  /** The full path of a file, whose directory is created. */
  readonly path = (name: string): string => {
    mkdirSync(dirname(join(this.root, name)), { recursive: true });
    return join(this.root, name);
  };

  readonly write = (name: string, text: string): void => writeFileSync(this.path(name), text);
}
