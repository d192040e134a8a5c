import { expect, test } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { connected, events, eventually, pair } from '../../../support/raft/pairs.ts';

test.each(['dials', 'is dialled'])(
  'a replica barred from connecting opens no session when it %s, and can connect later',
  async (how) => {
    let mayConnect = false;
    const asked: string[] = [];
    const disowned: number[] = [];
    const { both, a, b } = await pair(
      {
        mayConnect: (replica, address) => {
          asked.push(`${replica} at ${address}`);
          return mayConnect;
        },
      },
      { onDisowned: (by) => disowned.push(by) },
    );
    const [dialler, target] = how === 'dials' ? [a, toReplicaId(2)] : [b, toReplicaId(1)];
    dialler.transport.setPeers(both.ids);
    await eventually(() => expect(events(dialler)).toContain('dial-failed'));
    expect(asked[0]).toBe('2 at 127.0.0.1');
    expect([...events(a), ...events(b)]).not.toContain('session-opened');
    expect(disowned).toEqual([]);
    mayConnect = true;
    await connected(dialler, target);
  },
);
