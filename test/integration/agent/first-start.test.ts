/**
 * `init` and `join` that are killed after any change on the disk: the same command continues, and costs one member and one
 * lease.
 */
import { expect, test } from 'vitest';
import type { InitReady, Ready } from '../../../src/agent/control/local-api.ts';
import { useDyingDisk, withChanges } from '../../support/fakes/dying-disk.ts';
import { TestCluster } from '../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../support/in-process/test-host.ts';
import { configOf } from '../../support/samples/cluster-state.ts';

useDyingDisk();

const network = configOf('{"Network":"10.5.0.0/16","Backend":{"Type":"alloc"}}');

/** Stops a starting agent when it is ready, or dead. Resolves with what the user has seen before. */
async function stopWhenReady<R extends Ready>(
  host: TestHost,
  starting: Promise<R>,
  died: Promise<void>,
): Promise<R | undefined> {
  try {
    return (await Promise.race([starting, died])) ?? undefined;
  } finally {
    await host.stop();
  }
}

test('an init that is killed after any step is resumed by the same command', async () => {
  await using cluster = await TestCluster.create();
  for (let changes = 0, isWhole = false; !isWhole; changes++) {
    const a = cluster.addHost(`host-${changes}`);
    let seen: InitReady | undefined;
    isWhole = await withChanges(changes, async (died) => {
      seen = await stopWhenReady(a, a.init(network), died);
    });
    if (seen !== undefined) continue;
    expect([changes, (await a.init(network)).token]).toEqual([changes, expect.stringMatching(/^tsf1\./)]);
    await a.stop();
  }
}, 300_000);

test('a join that is killed after any step is resumed by the same command, and uses only one lease', async () => {
  await using cluster = await TestCluster.create();
  const a = cluster.addHost('first');
  const { token } = await a.init(network);
  for (let changes = 0, isWhole = false; !isWhole; changes++) {
    const b = cluster.addHost(`host-${changes}`);
    isWhole = await withChanges(changes, (died) => stopWhenReady(b, b.join(token, a), died));
    // The subnets are given out in turn, so one too many would show in the next.
    expect((await b.join(token, a)).lease?.subnet).toBe(`10.5.${2 + changes}.0/24`);
    await b.stop();
  }
}, 300_000);
