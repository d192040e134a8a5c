/** Which state a host is in, and what a command or a refusal leads to. */
import { describe, expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import {
  afterFailedJoin,
  afterRefusedReturn,
  initStep,
  joinStep,
  requireMember,
  runningState,
} from '../../../../src/agent/membership/membership-state.ts';
import { NO_ANSWER, WRONG_CLUSTER } from '../../../../src/cluster/admission/admission-request.ts';
import { createIdentity } from '../../../../src/cluster/certificates/identity.ts';
import { EXIT, type ExitCode, TsflannelError } from '../../../../src/lib/errors.ts';
import { fakeUserError } from '../../../support/fakes/fake-error.ts';

const identity = createIdentity();
const dataDir = '/var/lib/tsflannel';
const member = {
  state: 'member',
  clusterId: 'c'.repeat(32),
  epoch: 2,
  replicaId: toReplicaId(3),
  caCert: '',
  nodeCert: '',
  known: [],
  announced: true,
} as const;
const joining = { state: 'unfinished', command: 'join', clusterId: '', requestId: 'request-1' } as const;
const founding = { ...joining, command: 'init' } as const;

const refusal = (code: string, exitCode: ExitCode = EXIT.refused) =>
  fakeUserError(code, exitCode, 'No.', 'Ask a person.');
const error = (code: string, exitCode?: ExitCode) => new TsflannelError(refusal(code, exitCode));
const userErrorOf = (work: () => unknown): unknown => {
  try {
    work();
  } catch (cause) {
    if (cause instanceof TsflannelError) return cause.refusal;
  }
  return null;
};

test('a running agent is a member, unless its database is damaged, it was removed or it has left', () => {
  expect(runningState({ removedBy: null }, false)).toBe('member');
  expect(runningState(null, false)).toBe('damaged');
  expect(runningState({ removedBy: 'a' }, false)).toBe('removed');
  expect(runningState({ removedBy: 'a' }, true)).toBe('left');
});

describe('init', () => {
  test('creates a cluster on a host that is in none, even after an interrupted command', () => {
    for (const file of [null, joining, founding])
      expect(initStep({ dataDir, file, identity: null })).toEqual({ kind: 'found' });
  });

  test('resumes if the token was never shown, and is refused on any other member', () => {
    const unseen = { ...member, announced: false };
    expect(initStep({ dataDir, file: unseen, identity })).toEqual({
      kind: 'show-token',
      membership: unseen,
      identity,
    });
    expect(userErrorOf(() => initStep({ dataDir, file: member, identity }))).toMatchObject({
      code: 'already-initialised',
      exitCode: EXIT.conflict,
    });
  });
});

describe('join', () => {
  test('starts a new attempt on a non-member, and resumes the same attempt after an interruption', () => {
    expect(joinStep({ dataDir, file: null, identity }, false)).toEqual({ kind: 'join', requestId: null });
    expect(joinStep({ dataDir, file: joining, identity }, false)).toEqual({
      kind: 'join',
      requestId: 'request-1',
    });
    expect(joinStep({ dataDir, file: founding, identity }, false)).toEqual({
      kind: 'join',
      requestId: null,
    });
  });

  test('on a member starts its agent, or moves it to a newer epoch', () => {
    const stored = { dataDir, file: member, identity };
    expect(joinStep(stored, true)).toEqual({ kind: 'run', membership: member, identity });
    expect(joinStep(stored, false)).toEqual({ kind: 'join-newer-epoch', membership: member, identity });
  });
});

test("an agent starts only with a cluster membership and the host's key", () => {
  expect(requireMember({ dataDir, file: member, identity })).toEqual({ membership: member, identity });
  for (const [file, key, code] of [
    [null, identity, 'not-a-member'],
    [joining, identity, 'not-a-member'],
    [member, null, 'identity-missing'],
  ] as const)
    expect(userErrorOf(() => requireMember({ dataDir, file, identity: key }))).toMatchObject({
      code,
      exitCode: 1,
    });
});

describe('a failed join', () => {
  test('is abandoned when the cluster has rejected it', () => {
    for (const wasInterrupted of [false, true]) {
      expect(afterFailedJoin(error('wrong-secret'), wasInterrupted)).toBe('none');
      expect(afterFailedJoin(error('address-taken', EXIT.conflict), wasInterrupted)).toBe('none');
    }
  });

  test('stays resumable while the cluster may have admitted the host', () => {
    for (const wasInterrupted of [false, true]) {
      expect(afterFailedJoin(error(NO_ANSWER, EXIT.timeout), wasInterrupted)).toBe('joining');
      expect(afterFailedJoin(error('no-quorum', EXIT.noQuorum), wasInterrupted)).toBe('joining');
      expect(afterFailedJoin(new Error('EIO'), wasInterrupted)).toBe('joining');
    }
  });

  test('is abandoned on a peer or network error, unless an earlier attempt got no response', () => {
    for (const cause of [error(WRONG_CLUSTER), error('nobody-listens', EXIT.timeout)]) {
      expect(afterFailedJoin(cause, false)).toBe('none');
      expect(afterFailedJoin(cause, true)).toBe('joining');
    }
  });
});

test('a host with a corrupt database retries its rejoin, unless it was removed or its data is an old copy', () => {
  expect(afterRefusedReturn(refusal('not-a-member'))).toBe('removed');
  expect(afterRefusedReturn(refusal('replaced-since'))).toBe('copy');
  // Other hosts behind the same address may have used up its attempts.
  for (const code of ['too-many-attempts', WRONG_CLUSTER, 'still-running', 'no-quorum'])
    expect(afterRefusedReturn(refusal(code))).toBe('damaged');
});
