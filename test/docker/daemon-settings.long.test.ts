/** `--apply` refuses exactly those settings with which a real engine or its containers do not start. Only in the long run. */
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { formatArgs } from '../../src/runtime/startup/options.ts';
import { settingConflicts } from '../../src/runtime/startup/setting-conflicts.ts';
import { ENGINES, startEngine } from '../support/docker/docker-engine.ts';
import { FileTree } from '../support/file-tree.ts';
import type { Host } from '../support/lab/lab.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { SETTING_CASES } from '../support/samples/daemon-settings.ts';

describe.each(ENGINES)('Docker $version', (which) => {
  let host: Host;

  /** The error of dockerd or of a container with a published port; null if both start. */
  async function failureWith(flags: readonly string[]): Promise<unknown> {
    await host.tryRun(['ip', 'link', 'delete', 'docker0']);
    try {
      const engine = await startEngine(host.netns, host.directory, flags, which);
      await engine.docker(['run', '--publish', '80:80', 'busybox', 'true']).finally(() => engine.stop());
      return null;
    } catch (error) {
      return error;
    }
  }

  useLab(async (lab) => {
    host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
    expect(await failureWith([])).toBeNull();
  });

  test.each(SETTING_CASES)('starts a container unless $json is refused', async ({ json, options }) => {
    const file = join(new FileTree({ 'daemon.json': json }).root, 'daemon.json');
    const words = formatArgs(options).split(' ');
    const keys = new Map(Object.entries(JSON.parse(json)));
    const conflicts = settingConflicts({ words, file, keys, major: Number.parseInt(which.version, 10) }, []);
    const failure = await failureWith([...words, '--config-file', file]);
    expect(failure).toEqual(conflicts.every(({ stops }) => stops === 'nothing') ? null : expect.any(Error));
  });
});
