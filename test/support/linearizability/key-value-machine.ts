/** The state machine that the clients read and write: a key-value store, small enough to be obviously right. */
import { createHash } from 'node:crypto';
import type { CommandEntry } from '../../../raft/core/types.ts';
import type { StateMachine } from '../../../raft/runtime/state-machine.ts';
import type { KeyValueOp, KeyValueResult, Value } from './key-value-model.ts';

export function encodeOp(op: KeyValueOp): Uint8Array {
  return Buffer.from(JSON.stringify(op));
}

export class KeyValueMachine implements StateMachine<KeyValueResult> {
  #values = new Map<string, number>();

  apply({ payload }: CommandEntry): KeyValueResult {
    const op: KeyValueOp = JSON.parse(Buffer.from(payload).toString());
    const value = this.get(op.key);
    switch (op.kind) {
      case 'put':
        this.#values.set(op.key, op.value);
        return null;
      case 'cas':
        if (value !== op.expected) return false;
        this.#values.set(op.key, op.value);
        return true;
      case 'add':
        this.#values.set(op.key, (value ?? 0) + 1);
        return (value ?? 0) + 1;
      case 'get':
        return value;
    }
  }

  get(key: string): Value {
    return this.#values.get(key) ?? null;
  }

  snapshot(): Iterable<Uint8Array> {
    return [Buffer.from(JSON.stringify([...this.#values]))];
  }

  restore(data: Uint8Array): void {
    this.#values = new Map(JSON.parse(Buffer.from(data).toString()));
  }

  /** A hash of the state. Keys are in the order of their first writes, which is the same on all replicas. */
  digest(): string {
    const hash = createHash('sha256');
    for (const piece of this.snapshot()) hash.update(piece);
    return hash.digest('hex');
  }
}
