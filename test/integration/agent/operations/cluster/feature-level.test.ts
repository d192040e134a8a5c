/** The error of a command that needs a newer version on some hosts. */
import { expect, test } from 'vitest';
import { localState } from '../../../../../src/agent/cluster/local-state.ts';
import { change } from '../../../../../src/agent/operations/operation.ts';
import type { LevelObstacle } from '../../../../../src/cluster/leader/level-error.ts';
import type { Proposal } from '../../../../../src/cluster/state/command.ts';
import { EXIT } from '../../../../../src/lib/errors.ts';
import { errorOf } from '../../../../support/expect-errors.ts';
import { fakeError } from '../../../../support/fakes/fake-error.ts';
import { operationOn, overriding } from '../../../../support/in-process/agents.ts';
import { useCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';
import { node } from '../../../../support/samples/cluster-state.ts';

const DRAIN: Proposal = { kind: 'member-drain', nodeId: node(1), drained: true };
const OLD = { name: 'old', isOutdated: true, isResponding: true };
const OFF = { name: 'off', isOutdated: false, isResponding: false };
const LEADERS_TEXT = /^Refused by the leader/;

let vps: TestHost;
useCluster(['vps'], (hosts) => ({ vps } = hosts));

interface Situation {
  readonly code?: string;
  readonly proposal?: Proposal;
  readonly featureLevel?: number;
  readonly isVoter?: boolean;
  /** The obstacles by the recorded levels, and by the hosts' responses alone. */
  readonly recorded?: readonly LevelObstacle[];
  readonly probed?: readonly LevelObstacle[];
}

test.each<[string, Situation, RegExp]>([
  ['names an outdated host', {}, /"member drain" needs a newer version .*level 9\) on old\.$/],
  ['names it if the leader cannot read the request', { code: 'not-understood' }, /on old\.$/],
  ['prefers the recorded levels', { probed: [OFF] }, /on old\.$/],
  ['names a host that is off if the records show nothing', { recorded: [], probed: [OFF] }, /off \(not resp/],
  ['on a learner names only responding hosts', { isVoter: false, recorded: [OLD, OFF] }, /on old\.$/],
  ['stays if no host is an obstacle', { recorded: [] }, LEADERS_TEXT],
  ['stays if it has another cause', { code: 'no-quorum' }, LEADERS_TEXT],
  ['stays if the cluster has the level', { featureLevel: 9 }, LEADERS_TEXT],
  [
    'stays if no user has asked for the change',
    { proposal: { kind: 'set-publications', nodeId: node(1), publications: [] } },
    LEADERS_TEXT,
  ],
])('the error of a proposal %s', async (_, situation, text) => {
  const { code = 'feature-level', proposal = DRAIN, featureLevel = 8, isVoter = true } = situation;
  const { recorded = [OLD], probed = [] } = situation;
  const real = operationOn(vps).replica;
  const replica = {
    state: { ...localState(real), featureLevel },
    isVoter: () => isVoter,
    levels: overriding(real.levels, { obstacles: async (_, trusts) => (trusts ? recorded : probed) }),
    propose: () => Promise.reject(fakeError(code, EXIT.usage, 'Refused by the leader.', 'Upgrade.')),
  };
  const error = await errorOf(change(operationOn(vps, { replica }), proposal, 'member-updated'));
  expect(error.text).toMatch(text);
});
