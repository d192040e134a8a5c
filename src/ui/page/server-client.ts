/** The web UI's requests to `tsflannel ui`. The server reads from the agents only while a request is open. */
import { CURRENT_MS, type Failure, UI_UNREACHABLE } from './model/freshness.ts';

export type Query = Readonly<Record<string, string>>;
export type Result<T> = { readonly value: T } | { readonly failure: Failure };

const PAUSE_MS = 1_000;
/** A stalled tunnel gives no error, so every request has a timeout. A diagnosis may wait for several hosts in turn. */
const TIMEOUT_MS = { read: CURRENT_MS, diagnosis: 60_000 } as const;
/** A browser cannot tell a closed tunnel from a command that has ended. */
const UNREACHABLE: Failure = {
  code: UI_UNREACHABLE,
  text: 'No response from "tsflannel ui".',
  fix: 'Check your SSH tunnel, and that the command is still running. This page keeps trying.',
};
const EXPIRED: Failure = {
  text: 'This URL is no longer valid.',
  fix: 'Open the URL that "tsflannel ui" printed.',
};

export async function ask<T>(
  name: string,
  query: Query,
  signal: AbortSignal,
  kind: keyof typeof TIMEOUT_MS = 'read',
): Promise<Result<T>> {
  const request = new AbortController();
  const abort = (): void => request.abort();
  const timer = setTimeout(abort, TIMEOUT_MS[kind]);
  signal.addEventListener('abort', abort);
  try {
    const response = await fetch(`${name}?${new URLSearchParams(query)}`, { signal: request.signal });
    if (response.status === 404) return { failure: EXPIRED };
    const document = response.status === 204 ? null : await response.json();
    return response.ok ? { value: document } : { failure: document };
  } catch {
    return { failure: UNREACHABLE };
  } finally {
    clearTimeout(timer);
    signal.removeEventListener('abort', abort);
  }
}

/** Reads a followed document as it is now. The server otherwise pauses between its reads. */
export async function readNow<T>(name: string, signal: AbortSignal): Promise<Result<T>> {
  const result = await ask<{ view: T }>(name, { after: '' }, signal);
  return 'failure' in result ? result : { value: result.value.view };
}

/**
 * Reports each new version of a document, null if the last one is still current, and each failure to read it, until
 * `signal` is aborted.
 */
export async function follow<T>(
  name: string,
  signal: AbortSignal,
  report: (result: Result<T | null>) => void,
): Promise<void> {
  for (let after = ''; !signal.aborted;) {
    const result = await ask<{ version: string; view: T } | null>(name, { after }, signal);
    if (signal.aborted) return;
    if ('failure' in result) {
      report(result);
      after = '';
      await pause();
    } else {
      after = result.value?.version ?? after;
      report({ value: result.value?.view ?? null });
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
