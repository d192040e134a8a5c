import { mkdir, mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { CacheWriter } from '../../../../src/agent/cluster/cache-writer.ts';
import type { Membership } from '../../../../src/cluster/cluster-file.ts';
import { writeLeaseCache } from '../../../../src/cluster/state/leases/lease-cache.ts';
import { view } from '../../../../src/cluster/state/state.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { acquireCommand, cluster, node } from '../../../support/samples/cluster-state.ts';

vi.mock('../../../../src/cluster/state/leases/lease-cache.ts', { spy: true });

const membership: Membership = {
  ...{ state: 'member', clusterId: 'c1', epoch: 1, replicaId: toReplicaId(1) },
  ...{ caCert: '', nodeCert: '', known: [], announced: true },
};

it('closing the cache writer flushes the newest snapshot, even after a failed write', async () => {
  const directory = await mkdtemp(join(tmpdir(), 'tsflannel-'));
  onTestFinished(() => rm(directory, { recursive: true }));
  const path = join(directory, 'dataplane.json');
  const { log, events } = recordingLog();
  const writer = new CacheWriter(path, membership, node(1), log);
  const replica = cluster(2);
  await mkdir(path);
  writer.write(view(replica.state, node(1)));
  await vi.waitFor(() => expect(events.map(({ event }) => event)).toEqual(['cache-not-written']), 10_000);
  await rm(path, { recursive: true });
  for (const n of [1, 2]) {
    replica.expect('acquired', acquireCommand(n));
    writer.write(view(replica.state, node(1)));
  }
  await writer.close();
  expect(await writer.read()).toEqual(view(replica.state, node(1)));
});

it('leases that arrive during a write are saved after it', async () => {
  const directory = await mkdtemp(join(tmpdir(), 'tsflannel-'));
  onTestFinished(() => rm(directory, { recursive: true }));
  const writer = new CacheWriter(join(directory, 'dataplane.json'), membership, node(1), recordingLog().log);
  const replica = cluster(2);
  replica.expect('acquired', acquireCommand(1));

  const finishFirstWrite = await new Promise<() => void>((started) => {
    vi.mocked(writeLeaseCache).mockImplementationOnce(() => new Promise((finish) => started(finish)));
    writer.write(view(replica.state, node(1)));
  });
  replica.expect('acquired', acquireCommand(2));
  writer.write(view(replica.state, node(1)));
  finishFirstWrite();

  await writer.close();
  expect(await writer.read()).toEqual(view(replica.state, node(1)));
});
