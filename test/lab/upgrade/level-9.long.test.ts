/** Binding tokens and a recovery, beside hosts with 0.4.0. */
import { afterAll, expect, test } from 'vitest';
import type { NewEpoch } from '../../../src/agent/control/local-api.ts';
import type { CreatedToken } from '../../../src/api/answers.ts';
import { decodeState } from '../../../src/cluster/state/state.ts';
import { canonicalJson } from '../../../src/lib/text/strict-json.ts';
import { passes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { commits, exchange } from '../../support/lab/rolling-upgrade.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { LEVEL_9_RELEASE } from '../../support/releases/releases.ts';

const CREATE = ['token', 'create', '--role', 'learner'];

const released = await unpackReleasedBuild(LEVEL_9_RELEASE);
afterAll(() => released[Symbol.asyncDispose]());

let a: Agent;
let b: Agent;
let c: Agent;
let d: Agent;

useLab(async (lab) => {
  const l2 = await lab.l2('x');
  a = new Agent(await lab.host('a', { l2, address: '10.99.1.11/24' }));
  b = new Agent(await lab.host('b', { l2, address: '10.99.1.12/24' }), released.executable);
  c = new Agent(await lab.host('c', { l2, address: '10.99.1.13/24' }), released.executable);
  d = new Agent(await lab.host('d', { l2, address: '10.99.1.14/24' }));
  await a.init(['--iface', 'eth0']);
});

/** Waits until the cluster state on host a has these fields for a member. */
function isRecorded({ host }: Agent, expected: object): Promise<void> {
  return passes(`the record of ${host.name}`, async () => {
    const { data } = await a.ask('snapshotSave', {});
    const state = decodeState(Buffer.from(canonicalJson(data.state)));
    const members = [...(state?.members.values() ?? [])];
    expect(members.find(({ name }) => name === host.name)).toMatchObject(expected);
  });
}

test('a host with 0.4.0 joins with a binding token, and is bound', async () => {
  const { token } = await a.json<CreatedToken>(CREATE);
  await b.join(token, [a.host.address]);
  await isRecorded(b, { wantsVoter: false });
  expect((await a.cli(CREATE)).stderr).toBe('');
});

test.each(['--egress=audit', '--egress-projects=blog', '--allow-to=blog=10.0.0.1', '--allow-from=/a:1-2'])(
  '%s waits for a host with 0.4.0',
  async (option) => {
    const { text } = await a.refused(['network', 'create', 'web', '--policy=enforce', option]);
    expect(text).toContain('(feature level 10) on b.');
  },
);

test('a host with 0.4.0 joins a recovered cluster, and keeps its drain and its binding', async () => {
  await a.json(['member', 'drain', 'b']);
  await Promise.all([a.stop(), b.stop()]);
  const { token } = await a.json<NewEpoch>(['recover', '--force-new-cluster', '--yes']);
  await a.agent();
  await b.join(token, [a.host.address]);
  await isRecorded(b, { wantsVoter: false, drained: true });
});

test('token create names the older hosts that may become the leader', async () => {
  await c.join(await a.createToken(), [a.host.address]);
  const { code, stdout, stderr } = await a.cli(CREATE);
  expect(code).toBe(0);
  expect(stderr).toContain('Upgrade c first.');
  expect(stdout).toContain(' --learner ');
});

test('after a downgrade of the leader, a newer host binds itself', async () => {
  const { token } = await a.json<CreatedToken>(CREATE);
  await exchange(a, released.executable);
  await commits([a, b, c]);
  await d.join(token, [a.host.address]);
  await isRecorded(d, { wantsVoter: false });
});

test('a bound host asks to stay a learner in an epoch that has forgotten its role', async () => {
  await Promise.all([a, b, c, d].map((agent) => agent.stop()));
  const { token } = await a.json<NewEpoch>(['recover', '--force-new-cluster', '--yes']);
  await a.agent();
  await d.join(token, [a.host.address]);
  await isRecorded(d, { wantsVoter: false });
});
