/**
 * Clients that read and write at the same time, and the history of what they saw. A refused operation had no effect and
 * is sent again. An operation with an unknown outcome stays in the history without a result. All times are taken in the
 * test's process.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { Random } from '../../../raft/sim/random.ts';
import type { KeyValueOp, KeyValueResult, Value } from './key-value-model.ts';
import type { Operation } from './linearize.ts';
import type { Answer } from './protocol.ts';

/** The clients move to new keys at this interval, because a key with a short history is checked faster. */
const ERA_MS = 2_000;
const KEYS_PER_ERA = 3;
const RETRY_MS = 20;
/** A client sends its next operation after this time, even if the last one is not answered yet. */
const PATIENCE_MS = 100;
/** A client pauses this long between two operations. The long run keeps the members as busy as it can. */
const PAUSE_MS = process.env['TSFLANNEL_TEST_LONG'] === '1' ? 0 : 30;

export const GET: KeyValueOp = { kind: 'get', key: 'x' };
export const put = (value: number): KeyValueOp => ({ kind: 'put', key: 'x', value });

export type History = Operation<KeyValueOp, KeyValueResult>[];

type Ask = (member: number, op: KeyValueOp) => Promise<Answer>;

export class Clients {
  readonly history: History;
  readonly #ask: Ask;
  readonly #members: readonly number[];
  readonly #random: Random;
  /** The last value that was written. Each value is written once, so a read shows which write it saw. */
  #values = 0;

  constructor(members: readonly number[], ask: Ask, random: Random, history: History = []) {
    this.#members = members;
    this.#ask = ask;
    this.#random = random;
    this.history = history;
  }

  /** Returns clients that reach only these members and write into the same history. */
  of(...members: readonly number[]): Clients {
    return new Clients(members, this.#ask, this.#random, this.history);
  }

  /** Runs writers and readers until `signal` is aborted, then waits for their open operations. */
  async run(writers: number, readers: number, signal: AbortSignal): Promise<void> {
    const started = performance.now();
    const recentKey = (): string => {
      const era = Math.floor((performance.now() - started) / ERA_MS);
      return `${era}/${this.#random.integer(1, KEYS_PER_ERA)}`;
    };
    await Promise.all([
      ...Array.from({ length: writers }, (_, n) => this.#write(`w${n}`, recentKey, signal)),
      ...Array.from({ length: readers }, (_, n) => this.#read(`r${n}`, recentKey, signal)),
    ]);
  }

  /** Reads every key of the history once more. */
  async readAll(): Promise<void> {
    for (const key of new Set(this.history.map(({ op }) => op.key)))
      await this.untilDone('reader', { kind: 'get', key });
  }

  /** Repeats `op` until a member confirms it, so it may take effect several times. Undefined if `signal` is aborted first. */
  async untilDone(client: string, op: KeyValueOp, signal?: AbortSignal): Promise<KeyValueResult | undefined> {
    while (signal?.aborted !== true) {
      const result = await this.perform(client, op, signal);
      if (result !== undefined) return result;
    }
    return undefined;
  }

  /** Sends `op` until it is not refused. Returns its result; undefined if the outcome is unknown or `signal` is aborted. */
  async perform(client: string, op: KeyValueOp, signal?: AbortSignal): Promise<KeyValueResult | undefined> {
    let member = this.#pick();
    while (signal?.aborted !== true) {
      const answer = await this.#attempt(client, op, member);
      if (answer.kind !== 'refused') return answer.kind === 'done' ? answer.result : undefined;
      member = await this.#elsewhere(member, answer.leader);
    }
    return undefined;
  }

  async #attempt(client: string, op: KeyValueOp, member: number): Promise<Answer> {
    const calledAt = performance.now();
    const answer = await this.#ask(member, op);
    const returned = answer.kind === 'done' ? { at: performance.now(), result: answer.result } : null;
    if (answer.kind !== 'refused') this.history.push({ client, op, calledAt, returned });
    return answer;
  }

  #pick(): number {
    const member = this.#random.pick(this.#members);
    if (member === undefined) throw new Error('there is nobody to ask');
    return member;
  }

  /** The member to ask after a refusal: the leader that it named, or a random member after a pause. */
  async #elsewhere(member: number, leader: number | null): Promise<number> {
    if (leader !== null && leader !== member && this.#members.includes(leader)) return leader;
    await delay(RETRY_MS);
    return this.#pick();
  }

  /** A writer follows the leader. It remembers the values that it saw, and expects them in its compare-and-sets. */
  async #write(client: string, recentKey: () => string, signal: AbortSignal): Promise<void> {
    const late: Late = new Set();
    const seen = new Map<string, Value>();
    let member = this.#pick();
    while (!signal.aborted) {
      const op = this.#draw(client, recentKey(), seen);
      const answer = await this.#patiently(client, op, member, late);
      if (answer === null) member = this.#pick();
      else if (answer.kind === 'refused') member = await this.#elsewhere(member, answer.leader);
      else if (answer.kind === 'done') learn(seen, op, answer.result);
    }
    await Promise.all(late);
  }

  /** A reader asks random members, and so also a deposed leader that does not know it yet. */
  async #read(client: string, recentKey: () => string, signal: AbortSignal): Promise<void> {
    const late: Late = new Set();
    while (!signal.aborted) {
      const op: KeyValueOp = { kind: 'get', key: recentKey() };
      const answer = await this.#patiently(client, op, this.#pick(), late);
      if (answer?.kind === 'refused') await delay(RETRY_MS);
    }
    await Promise.all(late);
  }

  /**
   * Sends `op` once. Returns null if the answer is late; the history still gets it. A client that waited for a stopped or
   * isolated leader would see nothing of what the next leader does meanwhile.
   */
  async #patiently(client: string, op: KeyValueOp, member: number, late: Late): Promise<Answer | null> {
    if (PAUSE_MS > 0) await delay(PAUSE_MS);
    const attempt = this.#attempt(client, op, member);
    late.add(attempt);
    attempt.finally(() => late.delete(attempt)).catch(() => undefined);
    return Promise.race([attempt, delay(PATIENCE_MS, null)]);
  }

  #draw(client: string, key: string, seen: ReadonlyMap<string, Value>): KeyValueOp {
    const chance = this.#random.next();
    if (chance < 0.2) return { kind: 'get', key };
    if (chance < 0.5) return { kind: 'put', key, value: ++this.#values };
    if (chance < 0.8) return { kind: 'cas', key, expected: seen.get(key) ?? null, value: ++this.#values };
    return { kind: 'add', key: `count/${client}` };
  }
}

/** The operations of one client that are not answered yet. */
type Late = Set<Promise<Answer>>;

function learn(seen: Map<string, Value>, op: KeyValueOp, result: KeyValueResult): void {
  if (op.kind === 'put' || (op.kind === 'cas' && result === true)) seen.set(op.key, op.value);
  if (op.kind === 'get' && typeof result !== 'boolean') seen.set(op.key, result);
}
