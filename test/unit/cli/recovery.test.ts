/** `recover` and `snapshot`, with a fake in place of the code that changes the data directory. */
import { existsSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { beforeEach, describe, expect, test, vi } from 'vitest';
import { toReplicaId, toTerm } from '../../../raft/core/types.ts';
import type { NewEpoch, Recovery, Survey } from '../../../src/agent/control/local-api.ts';
import type { SavedState } from '../../../src/api/answers.ts';
import { problem } from '../../../src/api/problems/catalogue.ts';
import { decodeSnapshotFile, encodeSnapshotFile } from '../../../src/cluster/state/snapshot-file.ts';
import { encodeState } from '../../../src/cluster/state/state.ts';
import { EXIT } from '../../../src/lib/errors.ts';
import { cli, useFakeHost } from '../../support/cli-harness.ts';
import { fakeAgent, refusing } from '../../support/fakes/fake-agent.ts';
import { noServices } from '../../support/samples/cli.ts';
import { acquireCommand, cluster, node } from '../../support/samples/cluster-state.ts';

const effects = { rejoining: [], cutNetworks: [], cutPorts: [], drained: [], learners: [] };

const survey: Survey = {
  losses: [],
  effects,
  clusterId: 'c1',
  epoch: 3,
  node: { id: 'c'.repeat(32), name: 'host-c' },
  role: 'voter',
  term: 9,
  lastTerm: 8,
  lastIndex: 120,
  commitIndex: 118,
  keptIndex: 120,
  keptUncommitted: 2,
  dropped: 0,
  members: [
    { id: 'a'.repeat(32), name: 'host-a', publicIp: '10.0.0.11', role: 'voter' },
    { id: 'c'.repeat(32), name: 'host-c', publicIp: '10.0.0.13', role: 'voter' },
  ],
  leases: [
    {
      subnet: '10.5.1.0/24',
      ipv6Subnet: null,
      nodeId: 'a'.repeat(32),
      nodeName: 'host-a',
      publicIp: '10.0.0.11',
      publicIpv6: null,
      state: 'absent',
    },
  ],
};

const made: NewEpoch = {
  effects,
  clusterId: 'c1',
  epoch: 4,
  node: survey.node,
  token: 'tsf1.0123456789.digest.secret',
  joinCommand: 'tsflannel join tsf1.0123456789.digest.secret 10.0.0.13',
};

const recovery = {
  survey: vi.fn<Recovery['survey']>(async () => survey),
  recover: vi.fn<Recovery['recover']>(async () => made),
  clusterOf: vi.fn<Recovery['clusterOf']>(async () => null),
  rejoin: vi.fn<Recovery['rejoin']>(),
  readStoppedAgent: vi.fn<Recovery['readStoppedAgent']>(),
  restoreEffects: vi.fn<Recovery['restoreEffects']>(async () => effects),
  restore: vi.fn<Recovery['restore']>(async () => made),
};
beforeEach(() => {
  for (const method of Object.values(recovery)) method.mockReset();
});
const { agent, json, path, refusal, run, text } = useFakeHost({ recovery: async () => recovery });

const RECOVER = 'recover --force-new-cluster';

describe('recover', () => {
  test('needs --force-new-cluster, and reads nothing without it', async () => {
    expect(await refusal('recover --yes')).toMatchObject({ code: 'usage', exitCode: 2 });
    expect(recovery.survey).not.toHaveBeenCalled();
  });

  test('--dry-run shows the surviving state and changes nothing, even with --yes', async () => {
    expect(await run(`${RECOVER} --dry-run --yes`)).toEqual({
      code: 0,
      stderr: '',
      stdout: `cluster     c1
epoch       3
host        host-c (cccccccc), voter
last entry  term 8, index 120
committed   index 118; 2 uncommitted entries kept
term        9

ID        NAME    ADDRESS    ROLE
aaaaaaaa  host-a  10.0.0.11  voter
cccccccc  host-c  10.0.0.13  voter

SUBNET       HOST    ADDRESS    STATE
10.5.1.0/24  host-a  10.0.0.11  absent

Recover on the host with the highest last term, then the highest last index. A host that was rolled back may have higher numbers, but an older state.
`,
    });
    expect(await json(`${RECOVER} --dry-run`)).toEqual(survey);
    expect(recovery.recover).not.toHaveBeenCalled();
  });

  test('on a learner, --dry-run and the confirmation say that it would get the cluster', async () => {
    const caution = 'Recovering on a learner hands it the cluster';
    for (const words of [`${RECOVER} --dry-run`, RECOVER]) {
      vi.mocked(recovery.survey).mockResolvedValueOnce({ ...survey, role: 'learner' });
      const { stdout, stderr } = await run(words);
      expect(`${stdout}${stderr}`.replace(/\s+/g, ' ')).toContain(caution);
    }
  });

  test('stops a running agent only if that advises the recovery here, and only once it is confirmed', async () => {
    const healthy = await fakeAgent({}).status({}, undefined as never);
    let host = 'another-host';
    const served = await agent({
      status: async () => {
        const step = { kind: 'recover', host, isLearner: false } as const;
        const facts = { name: 'db-1', isVoter: true, affected: [], step };
        return { ...healthy, problems: [problem('peer-rolled-back', facts)] };
      },
    });
    await run(`${RECOVER} --yes`);
    host = healthy.node.name;
    expect(await refusal(RECOVER)).toMatchObject({ code: 'needs-yes', exitCode: 9 });
    expect(served.asked('shutdown')).toEqual([]);
    expect(await text(`${RECOVER} --yes`)).not.toContain('Start the agent');
    expect(served.asked('shutdown')).toHaveLength(1);
  });

  test('without --yes lists the hosts that must rejoin, and exits 9', async () => {
    const said = expect.stringMatching(/Epoch 4 of cluster c1 .* host-c .* entry 120 .* host-a /);
    expect(await refusal(RECOVER)).toMatchObject({ code: 'needs-yes', exitCode: 9, text: said });
    expect(recovery.recover).not.toHaveBeenCalled();
  });

  test('advises a start of the agent that lasts over a reboot', async () => {
    expect(await text(`${RECOVER} --yes`)).toContain('systemctl enable --now tsflannel');
  });

  test('with --yes starts the new epoch and prints the join command', async () => {
    expect(await run(`${RECOVER} --yes`)).toMatchObject({
      code: 0,
      stdout: expect.stringContaining(made.joinCommand),
    });
    const options = { dataDir: path('data'), runDir: path('run'), discardUncommitted: false };
    expect(recovery.recover).toHaveBeenCalledExactlyOnceWith(options);
    expect(await json(`${RECOVER} --yes`)).toEqual({ ...made, changed: true, losses: [] });
  });

  test('applies --discard-uncommitted to the inspection, the prompt and the recovery', async () => {
    recovery.survey.mockResolvedValue({ ...survey, keptUncommitted: 0, dropped: 2 });
    expect((await refusal(`${RECOVER} --discard-uncommitted`)).text).toContain(
      '2 uncommitted entries dropped',
    );
    await run(`${RECOVER} --discard-uncommitted --yes`);
    for (const method of [recovery.survey, recovery.recover])
      expect(method.mock.lastCall).toMatchObject([{ discardUncommitted: true }]);
  });

  test('prints the error if the database inspection fails', async () => {
    recovery.survey.mockImplementation(
      refusing('directory-in-use', EXIT.conflict, 'It is in use.', 'Stop the agent.'),
    );
    expect(await refusal(`${RECOVER} --dry-run`)).toMatchObject({ code: 'directory-in-use', exitCode: 7 });
  });
});

const sample = cluster(2);
sample.expect('acquired', acquireCommand(2));

const saved: SavedState = {
  nodeId: node(2),
  term: 7,
  voters: [1],
  state: JSON.parse(Buffer.from(encodeState(sample.state)).toString()),
};

const snapshotFile = (): string => path('cluster.snapshot');
/** The command line of a snapshot command for that file. */
const snapshot = (command: string, ...more: readonly string[]) => [
  'snapshot',
  command,
  snapshotFile(),
  ...more,
];

function writeSnapshot(): void {
  const header = { savedBy: node(2), savedAt: '2026-11-23T10:00:00.000Z', staleMs: 0, term: toTerm(7) };
  writeFileSync(
    snapshotFile(),
    encodeSnapshotFile({ ...header, voters: [toReplicaId(1)], state: sample.state }),
  );
}

describe('snapshot save', () => {
  const serve = (staleMs: number) => agent({ snapshotSave: async () => ({ data: saved, staleMs }) });

  test("writes the agent's state to a file that only root can read", async () => {
    await serve(0);
    const document = await json(snapshot('save'));
    const { size, mode } = statSync(snapshotFile());
    const { index } = sample.state;
    expect(document).toEqual({
      file: snapshotFile(),
      bytes: size,
      clusterId: 'c1',
      epoch: 1,
      index,
      staleMs: 0,
    });
    const decoded = decodeSnapshotFile(readFileSync(snapshotFile()));
    expect(decoded).toMatchObject({ savedBy: node(2), term: 7, voters: [1], state: sample.state });
    expect(mode & 0o777).toBe(0o600);
  });

  test('prints the age of the saved state', async () => {
    await serve(600_000);
    expect((await run(snapshot('save'))).stderr).toContain('10 min ago');
    expect(decodeSnapshotFile(readFileSync(snapshotFile())).staleMs).toBe(600_000);
  });

  test('exits 5 without an agent, and exits 1 naming a file that cannot be written', async () => {
    expect(await refusal(snapshot('save'))).toMatchObject({ exitCode: 5 });
    expect(existsSync(snapshotFile())).toBe(false);
    await serve(0);
    const missing = path('missing', 'file');
    expect(await refusal(['snapshot', 'save', missing])).toMatchObject({
      code: 'unwritable-output',
      exitCode: 1,
      text: expect.stringContaining(missing),
    });
  });
});

describe('snapshot inspect', () => {
  test('shows the members, the leases and the configuration', async () => {
    writeSnapshot();
    expect(await json(snapshot('inspect'))).toMatchObject({
      clusterId: 'c1',
      epoch: 1,
      index: sample.state.index,
      term: 7,
      savedBy: node(2),
      members: [
        { name: 'host-1', role: 'voter' },
        { name: 'host-2', role: 'learner' },
      ],
      leases: [{ nodeName: 'host-2', state: 'active' }],
      configRevision: 1,
      config: { Network: '10.5.0.0/16' },
    });
    const shown = await text(snapshot('inspect'));
    expect(shown).toMatch(/saved +2026-11-23T10:00:00Z by host-2/);
    expect(shown).toContain('"Network": "10.5.0.0/16"');
  });

  test.each([
    ['a missing file', null, { code: 'unreadable-input', exitCode: 2 }],
    ['another kind of file', 'SQLite format 3', { code: 'snapshot-damaged', exitCode: 1 }],
  ])('rejects %s', async (_, content, expected) => {
    if (content !== null) writeFileSync(snapshotFile(), content);
    expect(await refusal(snapshot('inspect'))).toMatchObject({
      ...expected,
      text: expect.stringContaining(snapshotFile()),
    });
  });
});

describe('snapshot restore', () => {
  test('on a member of that cluster lists what will be lost and exits 9, or restores with --yes', async () => {
    writeSnapshot();
    recovery.clusterOf.mockResolvedValue('c1');
    const said = expect.stringContaining('2026-11-23T10:00:00Z');
    expect(await refusal(snapshot('restore'))).toMatchObject({ code: 'needs-yes', exitCode: 9, text: said });
    expect(recovery.restore).not.toHaveBeenCalled();
    await run(snapshot('restore', '--yes'));
    expect(recovery.restore).toHaveBeenCalledOnce();
  });

  test('on a non-member needs no --yes, and passes on the verified snapshot and the agent options', async () => {
    writeSnapshot();
    expect(await json(snapshot('restore', '--name', 'other'))).toEqual({ ...made, changed: true });
    expect(recovery.restore.mock.calls).toMatchObject([
      [{ dataDir: path('data'), flags: { name: ['other'] }, snapshot: { state: sample.state } }],
    ]);
  });

  test('on a new machine enables the service, and names the command for the Docker network', async () => {
    writeSnapshot();
    const services = { ...noServices, hasUnit: async () => true, enable: vi.fn(async () => undefined) };
    const { stdout } = await cli(snapshot('restore'), { services, recovery: async () => recovery });
    expect(services.enable).toHaveBeenCalledOnce();
    expect(stdout).toContain('"tsflannel docker-opts --apply"');
  });

  test('rejects a corrupt file without prompting', async () => {
    writeFileSync(snapshotFile(), 'tsflsnap');
    expect(await refusal(snapshot('restore'))).toMatchObject({ code: 'snapshot-damaged', exitCode: 1 });
    expect(recovery.restore).not.toHaveBeenCalled();
  });
});

test('both commands name what is cut and what is kept, before and after they act', async () => {
  const some = {
    rejoining: ['a', 'b'],
    cutNetworks: ['shop'],
    cutPorts: ['443/tcp'],
    drained: ['a'],
    learners: ['b'],
  };
  writeSnapshot();
  recovery.clusterOf.mockResolvedValue('c1');
  recovery.survey.mockResolvedValue({ ...survey, effects: some });
  recovery.restoreEffects.mockResolvedValue(some);
  recovery.recover.mockResolvedValue({ ...made, effects: some });
  recovery.restore.mockResolvedValue({ ...made, effects: some });
  const restore = snapshot('restore');
  for (const command of [
    RECOVER,
    `${RECOVER} --dry-run`,
    `${RECOVER} --yes`,
    restore,
    [...restore, '--yes'],
  ]) {
    const { stdout, stderr } = await run(command);
    expect(stdout + stderr).toMatch(
      /missing .*: a, b\.\s.* cut .*: shop\.\s.* forwarded .*: 443.tcp\.\s.* drained .*: a\.\s.* learners .*: b\./,
    );
  }
});
