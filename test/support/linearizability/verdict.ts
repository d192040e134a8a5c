/** The verdict on a history as one string, so that a failed expectation shows why. */
import { type KeyValueOp, type KeyValueResult, keyValueModel } from './key-value-model.ts';
import { checkLinearizable, type Operation } from './linearize.ts';

/** Returns `linearizable`, or a text that names the key and explains what is wrong. */
export function verdictOn(history: readonly Operation<KeyValueOp, KeyValueResult>[]): string {
  const verdict = checkLinearizable(keyValueModel, history);
  switch (verdict.kind) {
    case 'linearizable':
      return verdict.kind;
    case 'not-linearizable':
      return `key ${verdict.key} is not linearizable: ${verdict.explanation}`;
    case 'gave-up':
      return `gave up on key ${verdict.key} after ${verdict.steps} steps`;
  }
}
