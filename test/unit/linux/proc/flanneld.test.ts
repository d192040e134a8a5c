import { linkSync } from 'node:fs';
import { expect, test } from 'vitest';
import { HostFiles } from '../../../../src/linux/foreign-files.ts';
import { runningFlanneld } from '../../../../src/linux/proc/flanneld.ts';
import { FileTree } from '../../../support/file-tree.ts';

test('a flanneld in this network namespace is found, whatever else runs', async () => {
  const { root, path, write } = new FileTree({ here: '', elsewhere: '', 'proc/20/stat': '' });
  const add = (name: string, comm: string, network: 'here' | 'elsewhere'): void => {
    write(`proc/${name}/comm`, `${comm}\n`);
    linkSync(path(network), path(`proc/${name}/net/dev`));
  };
  add('self', 'node', 'here');
  add('17', 'flanneld', 'elsewhere');
  add('18', 'flanneld-helper', 'here');
  add('acpi', 'flanneld', 'here');
  expect(await runningFlanneld(new HostFiles(root))).toBeNull();
  add('19', 'flanneld', 'here');
  expect(await runningFlanneld(new HostFiles(root))).toBe(19);
});
