/**
 * The addresses of one peer at which a TLS handshake has not led to a session, for example because another host has
 * responded. Each failure doubles the pause before that address is dialled again, so that hundreds of retrying replicas
 * do not keep the other host busy. Pure.
 */
import { LONG_BACKOFF_MS_MAX } from '../limits.ts';
import { type Endpoint, isSameEndpoint } from './transport.ts';

/**
 * Most addresses that are remembered, which is more than a peer has. Beyond that, the oldest failure is
 * forgotten.
 */
const ADDRESSES_MAX = 64;
const FIRST_PAUSE_MS = 500;

interface Failure {
  readonly endpoint: Endpoint;
  readonly atMs: number;
  readonly pauseMs: number;
}

export class FailedHandshakes {
  #failures: readonly Failure[] = [];

  isPaused(endpoint: Endpoint, nowMs: number): boolean {
    const failure = this.#find(endpoint);
    return failure !== undefined && nowMs < failure.atMs + failure.pauseMs;
  }

  add(endpoint: Endpoint, nowMs: number): void {
    const earlier = this.#find(endpoint);
    const pauseMs = earlier ? Math.min(2 * earlier.pauseMs, LONG_BACKOFF_MS_MAX) : FIRST_PAUSE_MS;
    const others = this.#failures.filter((failure) => failure !== earlier);
    this.#failures = [...others, { endpoint, atMs: nowMs, pauseMs }].slice(-ADDRESSES_MAX);
  }

  clear(): void {
    this.#failures = [];
  }

  #find(endpoint: Endpoint): Failure | undefined {
    return this.#failures.find((failure) => isSameEndpoint(failure.endpoint, endpoint));
  }
}
