/** Limits how often a host responds to a costly query, for all senders together. */
import { TokenBucket } from '../../../../raft/token-bucket.ts';
import { EXIT, TsflannelError } from '../../../lib/errors.ts';

/** Returns a function to call for each query, which throws TsflannelError if the query exceeds the rate limit. */
export function rateLimit(rate: { readonly burst: number; readonly intervalMs: number }): () => void {
  const bucket = new TokenBucket(rate);
  return () => {
    if (bucket.tryTake(performance.now())) return;
    const text = 'The other host has received too many diagnostic requests.';
    throw TsflannelError.of('asked-too-often', EXIT.failed, text, 'Try again in a second.');
  };
}
