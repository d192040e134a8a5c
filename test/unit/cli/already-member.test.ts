/** `init`, `join` and `agent` on a host that is in a cluster already tell the user how to continue. */

import { spawn } from 'node:child_process';
import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { mkdir, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { beforeEach, expect, onTestFinished, test } from 'vitest';
import { toReplicaId } from '../../../raft/core/types.ts';
import { adviseMember } from '../../../src/cli/start/already-member.ts';
import { certificateDigest, formatToken } from '../../../src/cluster/admission/token.ts';
import { makeCa } from '../../../src/cluster/certificates/certificate-authority.ts';
import { saveClusterFile } from '../../../src/cluster/cluster-file.ts';
import { LEASE_CACHE_FILE, writeLeaseCache } from '../../../src/cluster/state/leases/lease-cache.ts';
import { view } from '../../../src/cluster/state/state.ts';
import { AGENT_OPTIONS_FILE, writeAgentOptions } from '../../../src/config/agent-options.ts';
import { EXIT, userError } from '../../../src/lib/errors.ts';
import { useFakeHost } from '../../support/cli-harness.ts';
import { refusing } from '../../support/fakes/fake-agent.ts';
import { FakeEngine } from '../../support/fakes/fake-engine.ts';
import { acquireCommand, cluster, node } from '../../support/samples/cluster-state.ts';

const CLUSTER = 'c'.repeat(32);
const ca = makeCa(CLUSTER, 1);
const tokenOf = ({ caCert }: { readonly caCert: string }): string => {
  const caDigest = certificateDigest(new X509Certificate(caCert).raw);
  return formatToken({ id: '0123456789', caDigest, secret: 's'.repeat(43) });
};
const ours = tokenOf(ca);
const another = tokenOf(makeCa('d'.repeat(32), 1));
const inUse = userError('directory-in-use', EXIT.conflict, 'The data directory is in use.', 'Stop it.');
const elsewhere = userError('in-another-cluster', EXIT.conflict, 'It is in another cluster.', 'Leave it.');

const host = useFakeHost();
let directory: string;
beforeEach(() => {
  directory = host.path();
});

/** Makes this host a member of a cluster with that many hosts. */
async function joined(hosts: number): Promise<void> {
  const replica = cluster(hosts);
  for (let n = 1; n <= hosts; n++) replica.expect('acquired', acquireCommand(n));
  const snapshot = view(replica.state, node(1));
  await saveClusterFile(directory, {
    state: 'member',
    clusterId: CLUSTER,
    epoch: 1,
    replicaId: toReplicaId(1),
    known: [],
    announced: true,
    caCert: ca.caCert,
    nodeCert: ca.caCert,
  });
  const cache = { clusterId: CLUSTER, epoch: 1, nodeId: node(1), snapshot };
  await writeLeaseCache(join(directory, LEASE_CACHE_FILE), cache);
}

/** Starts a process that passes for a running agent. */
async function started(): Promise<void> {
  const agent = spawn('cat', { argv0: 'tsflannel agent' });
  onTestFinished(() => void agent.kill());
  // `spawn` returns before the kernel has set the command line, so wait for a sign of life.
  agent.stdin.write('\n');
  await once(agent.stdout, 'data');
  await mkdir(join(directory, 'run'));
  await writeFile(join(directory, 'run', 'agent.pid'), `${agent.pid}\n`);
}

const advise = (refusal: typeof inUse, token: string | null): ReturnType<typeof adviseMember> =>
  adviseMember(refusal, { dataDir: directory, runDir: join(directory, 'run') }, token);

test('join after an accidental init explains how to undo it, whether or not the agent is running', async () => {
  await joined(1);
  const advice = { code: 'in-another-cluster', fix: expect.stringContaining('"tsflannel down --purge"') };
  expect(await advise(elsewhere, another)).toMatchObject(advice);
  await started();
  expect(await advise(inUse, another)).toMatchObject({ ...advice, code: 'directory-in-use' });
});

test('a member of another multi-host cluster is advised to run leave, which needs a running agent', async () => {
  await joined(2);
  const { fix } = await advise(elsewhere, another);
  expect(fix).toMatch(/"tsflannel agent --detach" and "tsflannel leave"/);
  await started();
  expect((await advise(inUse, another)).fix).toMatch(/^Run "tsflannel leave"/);
});

test('join reports nothing to do if an agent of the requested cluster is already running', async () => {
  await joined(1);
  await started();
  for (const token of [ours, `tsflannel join ${ours} 10.0.0.11 --detach`, null])
    expect(await advise(inUse, token)).toMatchObject({
      exitCode: 7,
      fix: expect.stringContaining('See "tsflannel status".'),
    });
});

test('errors that are not about an existing membership pass through unchanged', async () => {
  expect(await advise(inUse, another)).toBe(inUse);
  await joined(1);
  expect(await advise(inUse, another)).toBe(inUse); // another command uses the directory
  const other = userError('no-free-subnet', EXIT.failed, 'No subnet.', 'Add some.');
  expect(await advise(other, another)).toBe(other);
});

test("a repeated init reports the error of Docker's set-up even if the agent has stopped responding", async () => {
  await joined(1);
  await started();
  await writeAgentOptions(host.path(AGENT_OPTIONS_FILE), { 'subnet-file': [host.path('subnet.env')] });
  const agent = await host.agent({ status: refusing('timeout', EXIT.timeout, 'No response.', 'Wait.') });
  await using engine = await FakeEngine.start();
  const environment = { TSFLANNEL_DATA_DIR: directory, DOCKER_HOST: `unix://${engine.socket}` };
  // The set-up fails because this host has no subnet.env.
  const { text } = await host.refusal('init --if-needed --docker', { environment });
  expect(text).toContain('Docker could not be set up');
  expect(agent.asked('status')).toHaveLength(1);
});

test('without an agent, a member that has no service is told to start it in the background', async () => {
  await joined(1);

  const { code, stderr } = await host.run(['status', '--data-dir', directory]);
  expect(code).toBe(5);
  expect(stderr).toMatch(/:\n {2}tsflannel agent --detach\n$/);
});

test('a member whose token may be outdated is not told to leave, whatever the error says', async () => {
  await joined(2);
  const outdated = { ...elsewhere, variant: 'outdated-token' } as const;
  expect(await advise(outdated, another)).toBe(outdated);
});
