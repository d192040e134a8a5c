/**
 * The rules of the simulator that no mutant of test/sim/mutants breaks. Each test plants one mistake from outside, by changing
 * what goes into a core or what comes out of it, and expects the simulator to name the broken rule within a few seeds.
 */
import { describe, expect, it } from 'vitest';
import type { Persist } from '../../raft/core/effects.ts';
import type { Message } from '../../raft/core/messages.ts';
import type { RaftStatus } from '../../raft/core/raft.ts';
import { toLogIndex } from '../../raft/core/types.ts';
import type { StateMachine } from '../../raft/runtime/state-machine.ts';
import { RegisterMachine } from '../../raft/sim/register-machine.ts';
import type { SimulationOptions } from '../../raft/sim/simulate.ts';
import { compiled } from './compiled.ts';

const { simulate } = compiled<typeof import('../../raft/sim/index.ts')>('raft/sim/index.ts');

import type { Tampering } from '../../raft/sim/simulated-replica.ts';

const FIRST_SEED = 28;
const SEEDS = 60;
const TICKS = 400;

/** Tries seeds until one breaks `rule`, and returns it. Otherwise returns the last other rule that was broken. */
function violation(options: Partial<SimulationOptions>, rule: string): string | null {
  let broken: string | null = null;
  for (let seed = FIRST_SEED; seed < FIRST_SEED + SEEDS && broken !== rule; seed++) {
    broken = simulate({ seed, ticks: TICKS, ...options }).violation?.rule ?? broken;
  }
  return broken;
}

/** Changes the batches that a replica hands to its disk. */
function tamperPersist(change: (persist: Persist, status: RaftStatus) => Persist): Tampering {
  return {
    effects: (effects, status) => {
      return effects.persist === null ? effects : { ...effects, persist: change(effects.persist, status) };
    },
  };
}

function tamperSent(change: (message: Message, status: RaftStatus) => Message): Tampering {
  return {
    effects: (effects, status) => ({ ...effects, send: effects.send.map((one) => change(one, status)) }),
  };
}

describe('the invariant checker detects an injected bug:', () => {
  const mistakes: [name: string, rule: string, make: () => Partial<SimulationOptions>][] = [
    [
      'an old append removes entries that are committed',
      'committed entries stay',
      () => ({
        tampering: tamperPersist((persist, { role, commit }) =>
          role === 'follower' && persist.entries.length > 0 && commit > 30
            ? { ...persist, truncateFrom: toLogIndex(commit - 20) }
            : persist,
        ),
      }),
    ],
    [
      'a leader removes an entry of its own log',
      'leader append-only',
      () => ({
        tampering: tamperPersist((persist, { role, last, commit }) =>
          role === 'leader' && last.index - commit > 2 && persist.entries.length === 0
            ? { ...persist, truncateFrom: last.index }
            : persist,
        ),
      }),
    ],
    [
      'an entry is not applied',
      'every entry is applied once and in order',
      () => ({
        tampering: {
          effects: (effects, { commit }) =>
            commit % 50 === 0 ? { ...effects, apply: effects.apply.slice(1) } : effects,
        },
      }),
    ],
    [
      'another command is applied',
      'state machine safety',
      () => ({
        tampering: {
          effects: (effects, { id }) => ({
            ...effects,
            apply: effects.apply.map((entry) =>
              entry.kind === 'command' && id === 1 ? { ...entry, payload: Buffer.from('other') } : entry,
            ),
          }),
        },
      }),
    ],
    [
      'a leader sends entries that are not its own',
      'leaders send their log',
      () => ({
        tampering: tamperSent((message) => {
          if (message.kind !== 'append-request' || message.entries.length < 2) return message;
          return { ...message, entries: message.entries.slice(1) };
        }),
      }),
    ],
    [
      'a replica that does not lead sends heartbeats',
      'only leaders lead',
      () => ({
        tampering: {
          effects: (effects, { id, term, role, leader }) => {
            if (role !== 'follower' || leader === null) return effects;
            const commit = toLogIndex(0);
            const heartbeat = {
              kind: 'heartbeat-request',
              from: id,
              to: leader,
              term,
              commit,
              sequence: 1,
            } as const;
            return { ...effects, send: [...effects.send, heartbeat] };
          },
        },
      }),
    ],
    [
      'a state machine is not deterministic',
      'equal state',
      () => {
        let instances = 0;
        const machine = (): StateMachine<unknown> => {
          const inner = new RegisterMachine();
          const salt = instances++ % 2;
          return {
            apply: (entry) => inner.apply({ ...entry, payload: Buffer.from([salt, ...entry.payload]) }),
            snapshot: () => inner.snapshot(),
            restore: (data) => inner.restore(data),
          };
        };
        return { machine };
      },
    ],
    [
      'a state machine forgets a part of its state when it restores',
      'equal state',
      () => ({
        machine: () => {
          let inner = new RegisterMachine();
          return {
            apply: (entry) => inner.apply(entry),
            snapshot: () => inner.snapshot(),
            restore: () => {
              inner = new RegisterMachine();
            },
          };
        },
      }),
    ],
  ];

  it.each(mistakes)('%s', (_name, rule, make) => {
    expect(violation(make(), rule)).toBe(rule);
  });
});
