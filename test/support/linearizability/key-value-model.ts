/**
 * The model of a key-value store, for checking whether a history of its operations is linearizable. Each key is a
 * register that can be written, compared and set, counted up, and read.
 */
import type { Model } from './linearize.ts';

/** The value of a key; null if the key was never written. */
export type Value = number | null;

export type KeyValueOp =
  | { readonly kind: 'put'; readonly key: string; readonly value: number }
  /** Compare and set: writes only if the present value is `expected`. The result tells whether it wrote. */
  | { readonly kind: 'cas'; readonly key: string; readonly expected: Value; readonly value: number }
  /** Adds one; a key that was never written counts as 0. The result is the new value. */
  | { readonly kind: 'add'; readonly key: string }
  | { readonly kind: 'get'; readonly key: string };

/** The result of an operation: null for a put, whether it wrote for a cas, the value for an add or a get. */
export type KeyValueResult = Value | boolean;

export const keyValueModel: Model<Value, KeyValueOp, KeyValueResult> = {
  initial: null,
  keyOf: ({ key }) => key,
  step: (state, op) => {
    switch (op.kind) {
      case 'put':
        return { state: op.value, result: null };
      case 'cas':
        return state === op.expected ? { state: op.value, result: true } : { state, result: false };
      case 'add':
        return { state: (state ?? 0) + 1, result: (state ?? 0) + 1 };
      case 'get':
        return { state, result: state };
    }
  },
  stateKey: String,
  isSameResult: (a, b) => a === b,
  isRead: ({ kind }, result) => kind === 'get' || (kind === 'cas' && result === false),
  describe: (op, result) => `${describeOp(op)}${result === undefined ? '' : ` -> ${result}`}`,
};

function describeOp(op: KeyValueOp): string {
  switch (op.kind) {
    case 'put':
      return `put ${op.key} ${op.value}`;
    case 'cas':
      return `cas ${op.key} ${op.expected} ${op.value}`;
    default:
      return `${op.kind} ${op.key}`;
  }
}
