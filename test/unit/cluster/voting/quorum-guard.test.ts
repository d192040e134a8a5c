/** Which hosts the cluster can do without. */
import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import type { Replica } from '../../../../src/cluster/replica/replica.ts';
import type { Member } from '../../../../src/cluster/state/members/member.ts';
import { quorumError } from '../../../../src/cluster/voting/quorum-guard.ts';

test.each<[string, number, number[], number[], string | null]>([
  ['the quorum check of leave for a learner', 4, [1, 2, 3], [], null],
  ['the quorum check of leave for one of three voters', 2, [1, 2, 3], [], null],
  ['the quorum check of leave for the dead one of three voters', 2, [1, 2, 3], [2], null],
  ['the quorum check of leave for a voter while another is dead', 3, [1, 2, 3], [2], '1 of 2 other voters'],
  [
    'the quorum check of leave for one of five voters while two are dead',
    5,
    [1, 2, 3, 4, 5],
    [2, 3],
    '2 of 4 other voters',
  ],
  ['the quorum check of leave for the only voter', 1, [1], [], '0 of 0 other voters'],
])('%s', (_, leaving, voters, dead, refusal) => {
  const replica = {
    id: toReplicaId(1),
    raft: { configuration: { voters: voters.map(toReplicaId) } },
    isConnectedAndWritable: (voter: number) => voter !== 1 && !dead.includes(voter),
  } as unknown as Replica;
  const member = { replicaId: toReplicaId(leaving), name: 'host-b' } as Member;
  const text = quorumError(replica, member)?.text ?? null;
  if (refusal === null) expect(text).toBeNull();
  else expect(text).toContain(refusal);
});
