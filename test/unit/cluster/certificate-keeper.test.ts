/** When a host has its certificate renewed, whatever the clocks show; time comes in, so nobody waits for a year. */
import { X509Certificate } from 'node:crypto';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it, onTestFinished, vi } from 'vitest';
import { toReplicaId } from '../../../raft/core/types.ts';
import { type Authority, issue, makeCa, succeedCa } from '../../../src/cluster/certificate-authority.ts';
import { keepCertificate } from '../../../src/cluster/certificate-keeper.ts';
import { loadClusterFile, type Membership, saveClusterFile } from '../../../src/cluster/cluster-file.ts';
import { Credentials, type ShownCertificates } from '../../../src/cluster/credentials.ts';
import { createIdentity, type Identity } from '../../../src/cluster/identity.ts';
import { createLog } from '../../../src/observe/log.ts';
import type { ClusterState } from '../../../src/state/state.ts';
import { bootstrapCommand, Replica as Log } from '../state/samples.ts';

const clusterId = 'c'.repeat(32);
const DAY_MS = 86_400_000;
const MADE_MS = Date.parse('2030-01-01');
const logger = createLog({ level: 'error', format: 'json', colours: false }, process.stderr);
const first = makeCa(clusterId, 1, MADE_MS);
const second = succeedCa(first.caCert, [first.caKey], MADE_MS);

beforeEach(() => void vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] }));
afterEach(() => void vi.useRealTimers());

function certificateOf({ nodeId, publicKey }: Identity, ca: Authority, nowMs: number): string {
  const names = { clusterId, epoch: 1, nodeId, replicaId: toReplicaId(2) };
  return issue({ ...ca, publicKey: publicKey.toString('base64'), names, nowMs });
}

/** A learner whose leader answers with what `make` says. */
class Host {
  readonly identity = createIdentity();
  readonly #directory = mkdtempSync(join(tmpdir(), 'tsflannel-'));
  nowMs = MADE_MS;
  ca: Authority = first;
  asked = 0;
  shown: ShownCertificates[] = [];
  make: () => string = () => certificateOf(this.identity, this.ca, this.nowMs);

  static async start(): Promise<Host> {
    const host = new Host();
    const membership: Membership = {
      ...{ state: 'member', clusterId, epoch: 1, replicaId: toReplicaId(2), caCert: first.caCert },
      ...{ nodeCert: certificateOf(host.identity, first, MADE_MS), known: [], announced: true },
    };
    await saveClusterFile(host.#directory, membership);
    const credentials = new Credentials(host.identity, membership, null);
    const log = new Log();
    log.expect('joined', bootstrapCommand({ clusterId, caCertificates: first.caCert }));
    const replica = {
      id: toReplicaId(2),
      credentials,
      get state(): ClusterState {
        return { ...log.state, ca: { certificates: host.ca.caCert, holders: [] } };
      },
      raft: { leader: toReplicaId(1), configuration: { voters: [], outgoing: [], learners: [] } },
      onChange: () => () => undefined,
      show: (certificates: ShownCertificates) => {
        credentials.shown = certificates;
        host.shown.push(certificates);
      },
      ask: async () => {
        host.asked += 1;
        return { kind: 'certificate', nodeCert: host.make(), caCert: host.ca.caCert } as const;
      },
    };
    const keeper = keepCertificate(replica, host.#directory, logger, () => host.nowMs);
    onTestFinished(async () => {
      await keeper.close();
      rmSync(host.#directory, { recursive: true });
    });
    return host;
  }

  /** Waits until it has, and lets seconds pass in which it must not ask again. */
  async hasRenewed(times: number): Promise<void> {
    await vi.waitFor(() => {
      vi.advanceTimersByTime(1_000);
      expect(this.shown).toHaveLength(times);
    });
    for (let second = 0; second < 5; second++) {
      vi.advanceTimersByTime(1_000);
      await new Promise((resolve) => setImmediate(resolve));
    }
    expect(this.asked).toBe(times);
    const file = await loadClusterFile(this.#directory);
    expect(file).toMatchObject(this.shown.at(-1) ?? {});
  }
}

it('is left alone for two thirds of its life, and then replaced on disk and in memory', async () => {
  const host = await Host.start();
  host.nowMs += 240 * DAY_MS;
  await host.hasRenewed(0);
  host.nowMs += 10 * DAY_MS;
  await host.hasRenewed(1);
  const [renewed] = host.shown;
  expect(Date.parse(new X509Certificate(renewed?.nodeCert ?? '').validTo) - host.nowMs).toBe(365 * DAY_MS);
});

it('is of the CA in force', async () => {
  const host = await Host.start();
  host.ca = second;
  await host.hasRenewed(1);
  expect(host.shown).toMatchObject([{ caCert: second.caCert }]);
});

it('is asked for once an hour, and not all the time, where the clocks do not agree', async () => {
  const host = await Host.start();
  host.make = () => certificateOf(host.identity, host.ca, 0); // the leader's clock shows 1970
  host.nowMs += 300 * DAY_MS;
  await host.hasRenewed(1);
  host.nowMs += 3_600_000;
  await host.hasRenewed(2);
});

it('is not taken when it is of another key', async () => {
  const host = await Host.start();
  host.ca = second;
  host.make = () => certificateOf(createIdentity(), second, host.nowMs);
  await vi.waitFor(() => {
    vi.advanceTimersByTime(1_000);
    expect(host.asked).toBeGreaterThan(2);
  });
  expect(host.shown).toEqual([]);
});
