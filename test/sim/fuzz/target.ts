/**
 * A decoder to fuzz: valid inputs to start from, and a function that decodes any input. A refusal is one of the
 * errors that its callers handle; every other error is what the fuzzer looks for.
 */
import { isDeepStrictEqual } from 'node:util';

export interface Target {
  readonly name: string;
  /** Inputs that decode. */
  readonly corpus: readonly Buffer[];
  /** Decodes an input. Throws unless the decoder accepts it or refuses it properly. */
  readonly run: (input: Buffer) => void;
  /** Corrects the checksums of an input, so that the code behind their check is reached. */
  readonly repair?: (input: Buffer) => Buffer;
}

type ErrorClass = abstract new (...args: never[]) => Error;

/**
 * The target for a decoder that refuses an input by throwing one of `refusals`. With `encode`, an accepted value is
 * encoded again and must decode to the same value.
 */
export function throwing<T>(
  name: string,
  corpus: readonly Uint8Array[],
  decode: (input: Buffer) => T,
  refusals: readonly ErrorClass[],
  more: { readonly encode?: (value: T) => Uint8Array; readonly repair?: (input: Buffer) => Buffer } = {},
): Target {
  const { encode, repair } = more;
  const run = (input: Buffer): void => {
    let value: T;
    try {
      value = decode(input);
    } catch (error) {
      if (refusals.some((refusal) => error instanceof refusal)) return;
      throw error;
    }
    if (encode === undefined) return;
    const again = decode(Buffer.from(encode(value)));
    if (!isDeepStrictEqual(again, value))
      throw new Error('what was taken is read differently when it is written again');
  };
  return {
    name,
    corpus: corpus.map((bytes) => Buffer.from(bytes)),
    run,
    ...(repair === undefined ? {} : { repair }),
  };
}

/** The target for a parser of text, which refuses an input by its return value or by throwing one of `refusals`. */
export function ofText(
  name: string,
  corpus: readonly string[],
  parse: (text: string) => unknown,
  refusals: readonly ErrorClass[] = [],
): Target {
  return throwing(
    name,
    corpus.map((text) => Buffer.from(text)),
    (input) => parse(input.toString('utf8')),
    refusals,
  );
}
