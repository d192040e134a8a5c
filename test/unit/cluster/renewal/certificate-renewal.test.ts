/** When a host renews its certificate, with the wall clock under the control of the test. */
import { X509Certificate } from 'node:crypto';
import { expect, it, onTestFinished, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import {
  type Authority,
  makeCa,
  succeedCa,
} from '../../../../src/cluster/certificates/certificate-authority.ts';
import { Credentials, type ShownCertificates } from '../../../../src/cluster/certificates/credentials.ts';
import { createIdentity, type Identity } from '../../../../src/cluster/certificates/identity.ts';
import { loadClusterFile, saveClusterFile } from '../../../../src/cluster/cluster-file.ts';
import { startCertificateRenewal } from '../../../../src/cluster/renewal/certificate-renewal.ts';
import type { ClusterState } from '../../../../src/cluster/state/state.ts';
import type { Worker } from '../../../../src/lib/async/worker.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { cluster, DAY_MS, HOUR_MS } from '../../../support/samples/cluster-state.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';
import { certificateOf, changeEvents, clusterId, membershipOf, useFakeTime } from '../fixtures.ts';

const logger = recordingLog().log;
const first = makeCa(clusterId, 1);
const second = succeedCa(first.caCert, [first.caKey], Date.now());

useFakeTime();

/** A learner whose leader answers each request with the certificate that `make` returns. */
class Host {
  readonly #identity = createIdentity();
  readonly #directory = temporaryDirectory();
  readonly shown: ShownCertificates[] = [];
  #worker: Worker | null = null;
  ca: Authority = first;
  asked = 0;
  make = (identity: Identity): string => certificateOf(identity, this.ca, 2);

  static async start(): Promise<Host> {
    const host = new Host();
    const nodeCert = certificateOf(host.#identity, first, 2);
    const membership = membershipOf(2, { caCert: first.caCert, nodeCert });
    await saveClusterFile(host.#directory, membership);
    const credentials = new Credentials(host.#identity, membership, null);
    const replica = {
      id: membership.replicaId,
      credentials,
      get state(): ClusterState {
        return cluster(1, { caCertificates: host.ca.caCert }).state;
      },
      raft: { leader: toReplicaId(1), configuration: { voters: [], outgoing: [], learners: [] } },
      onChange: changeEvents().onChange,
      show: (certificates: ShownCertificates) => {
        credentials.shown = certificates;
        host.shown.push(certificates);
      },
      ask: async () => {
        host.asked += 1;
        return { kind: 'certificate', nodeCert: host.make(host.#identity), caCert: host.ca.caCert } as const;
      },
    };
    host.#worker = startCertificateRenewal(replica, host.#directory, logger);
    onTestFinished(() => host.#worker?.close());
    return host;
  }

  /** Moves the wall clock, lets the worker run three times a second apart, and checks that the disk has followed. */
  async runAfter(ms: number): Promise<void> {
    vi.setSystemTime(Date.now() + ms);
    for (let run = 0; run < 3; run++) {
      await this.#worker?.finish();
      await vi.advanceTimersByTimeAsync(999);
    }
    expect(await loadClusterFile(this.#directory)).toMatchObject(this.shown.at(-1) ?? {});
  }
}

it('the host certificate is replaced on disk and in memory after two thirds of its lifetime', async () => {
  const host = await Host.start();
  await host.runAfter(240 * DAY_MS);
  expect(host.asked).toBe(0);
  await host.runAfter(10 * DAY_MS);
  expect([host.asked, host.shown.length]).toEqual([1, 1]);
  const { validTo } = new X509Certificate(host.shown[0]?.nodeCert ?? '');
  expect((Date.parse(validTo) - Date.now()) / DAY_MS).toBeCloseTo(365);
});

it('the host certificate is renewed when the CA is rotated', async () => {
  const host = await Host.start();
  host.ca = second;
  await host.runAfter(0);
  expect([host.asked, host.shown]).toMatchObject([1, [{ caCert: second.caCert }]]);
});

it('certificate renewal is requested at most once an hour when clocks disagree', async () => {
  const host = await Host.start();
  host.make = (identity) => certificateOf(identity, first, 2, 0); // the leader's clock shows 1970
  await host.runAfter(300 * DAY_MS);
  expect([host.asked, host.shown.length]).toEqual([1, 1]);
  await host.runAfter(HOUR_MS);
  expect([host.asked, host.shown.length]).toEqual([2, 2]);
});

it('a renewed certificate for another key is rejected', async () => {
  const host = await Host.start();
  host.ca = second;
  host.make = () => certificateOf(createIdentity(), second, 2);
  await host.runAfter(0);
  expect(host.asked).toBeGreaterThan(1);
  expect(host.shown).toEqual([]);
});

it('a certificate from a clock that was ahead is renewed once that clock is right', async () => {
  const host = await Host.start();
  const aheadMs = Date.now();
  host.make = (identity) => certificateOf(identity, first, 2, aheadMs);
  await host.runAfter(-900 * DAY_MS);
  expect([host.asked, host.shown.length]).toEqual([1, 0]);

  host.make = (identity) => certificateOf(identity, first, 2);
  await vi.advanceTimersByTimeAsync(10_000);
  await host.runAfter(0);
  expect([host.asked, host.shown.length]).toEqual([2, 1]);
  const { validFrom } = new X509Certificate(host.shown[0]?.nodeCert ?? '');
  expect(Date.parse(validFrom)).toBeLessThan(Date.now());
});
