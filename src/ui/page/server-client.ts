/** The web UI's requests to `tsflannel ui`. The server reads from the agents only while a request is open. */
import type { UserError } from '../../lib/errors.ts';

export type Failure = Pick<UserError, 'text' | 'fix'>;
export type Query = Readonly<Record<string, string>>;
export type Result<T> = { readonly value: T } | { readonly failure: Failure };

const PAUSE_MS = 1_000;
const STOPPED: Failure = { text: '"tsflannel ui" has stopped.', fix: 'Start it again and open the new URL.' };
const EXPIRED: Failure = {
  text: 'This URL is no longer valid.',
  fix: 'Open the URL that "tsflannel ui" printed.',
};

export async function ask<T>(
  name: string,
  query: Query,
  signal: AbortSignal | null = null,
): Promise<Result<T>> {
  try {
    const response = await fetch(`${name}?${new URLSearchParams(query)}`, { signal });
    if (response.status === 404) return { failure: EXPIRED };
    const document = response.status === 204 ? null : await response.json();
    return response.ok ? { value: document } : { failure: document };
  } catch {
    return { failure: STOPPED };
  }
}

/** Reports each new version of a document, and each failure to read it, until `signal` is aborted. */
export async function follow<T>(
  name: string,
  signal: AbortSignal,
  report: (result: Result<T>) => void,
): Promise<void> {
  for (let after = ''; !signal.aborted; ) {
    const result = await ask<{ version: string; view: T } | null>(name, { after }, signal);
    if (signal.aborted) return;
    if ('failure' in result) {
      report(result);
      after = '';
      await pause();
    } else if (result.value !== null) {
      after = result.value.version;
      report({ value: result.value.view });
    }
  }
}

/** Repeats a query, and reports each result, until `signal` is aborted. */
export async function poll<T>(
  name: string,
  query: Query,
  signal: AbortSignal,
  report: (result: Result<T>) => void,
): Promise<void> {
  while (!signal.aborted) {
    const result = await ask<T>(name, query, signal);
    if (!signal.aborted) report(result);
    await pause();
  }
}

async function pause(): Promise<void> {
  await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
}
