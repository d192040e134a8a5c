import { describe, expect, it } from 'vitest';
import {
  BLOCKED_PROBE_MS_MAX,
  BLOCKED_PROBE_MS_MIN,
  DATAGRAM_BLOCKED_MS,
  DATAGRAM_PROBE_MS,
  DATAGRAM_PROOF_MS,
  DATAGRAM_SUSPECT_MS,
  DATAGRAM_TURN_MS,
  LEARNER_HEARTBEAT_MS,
} from '../../../../raft/limits.ts';
import { DatagramPath } from '../../../../raft/transport/datagram-path.ts';

const START = 1_000;

function newPath(random = 0.5): DatagramPath {
  const path = new DatagramPath(() => random);
  path.renew(START);
  return path;
}

function provenPath(): DatagramPath {
  const path = newPath();
  path.sent(0, START);
  path.acknowledged(1, START);
  return path;
}

/** A path that was proven at START. Since then nothing was acknowledged, although the peer continues to speak. */
function blockedPath(random = 0.5): { path: DatagramPath; nowMs: number } {
  const path = newPath(random);
  path.sent(0, START);
  const nowMs = START + DATAGRAM_BLOCKED_MS;
  expect(path.tick(nowMs, nowMs)).toBe(true);
  return { path, nowMs };
}

describe('the UDP path to a peer', () => {
  it("acknowledges a learner's response with the leader's next heartbeat", () => {
    const path = provenPath();
    expect(path.isPeersTurn(START, START)).toBe(false);
    path.sent(1, START);
    const nextMs = START + LEARNER_HEARTBEAT_MS;
    expect(path.isPeersTurn(nextMs, START)).toBe(true);
    // The turn is over when the heartbeat comes without the acknowledgement, or does not come.
    expect(path.isPeersTurn(nextMs, nextMs)).toBe(false);
    expect(path.isPeersTurn(START + DATAGRAM_TURN_MS, START)).toBe(false);
  });

  it('carries nothing before its first acknowledgement', () => {
    const path = newPath();
    expect([path.state, path.carries(START)]).toEqual(['unproven', false]);
    path.sent(0, START);
    path.heard();
    expect(path.carries(START)).toBe(false);
    expect(path.acknowledged(0, START)).toBe(false);
    expect(path.carries(START)).toBe(false);
    expect(path.acknowledged(1, START + 3)).toBe(false);
    expect([path.state, path.carries(START + 3)]).toEqual(['ok', true]);
  });

  it('probes immediately, then at intervals until it is verified', () => {
    const path = newPath();
    expect(path.takeProbe(START - 1)).toBe(false);
    expect(path.takeProbe(START)).toBe(true);
    path.sent(0, START);
    expect(path.takeProbe(START + DATAGRAM_PROBE_MS - 1)).toBe(false);
    expect(path.takeProbe(START + DATAGRAM_PROBE_MS)).toBe(true);
    path.acknowledged(1, START + DATAGRAM_PROBE_MS + 1);
    expect(path.takeProbe(START + 5 * DATAGRAM_PROBE_MS)).toBe(false);
  });

  it('probes and falls back to TCP when an acknowledgement is late', () => {
    const path = provenPath();
    const sentMs = START + 100;
    path.sent(1, sentMs);
    path.sent(2, sentMs + 50);
    expect(path.carries(sentMs + DATAGRAM_SUSPECT_MS - 1)).toBe(true);
    expect(path.takeProbe(sentMs + DATAGRAM_SUSPECT_MS - 1)).toBe(false);
    expect(path.carries(sentMs + DATAGRAM_SUSPECT_MS)).toBe(false);
    expect(path.takeProbe(sentMs + DATAGRAM_SUSPECT_MS)).toBe(true);
    path.acknowledged(1, sentMs + DATAGRAM_SUSPECT_MS + 1);
    expect(path.carries(sentMs + DATAGRAM_SUSPECT_MS + 1)).toBe(false);
    path.acknowledged(2, sentMs + DATAGRAM_SUSPECT_MS + 2);
    expect(path.carries(sentMs + DATAGRAM_SUSPECT_MS + 2)).toBe(true);
  });

  it('is verified again after a long idle period', () => {
    const path = provenPath();
    expect(path.carries(START + DATAGRAM_PROOF_MS - 1)).toBe(true);
    expect(path.carries(START + DATAGRAM_PROOF_MS)).toBe(false);
    expect(path.takeProbe(START + DATAGRAM_PROOF_MS)).toBe(true);
    path.sent(1, START + DATAGRAM_PROOF_MS);
    path.acknowledged(2, START + DATAGRAM_PROOF_MS + 1);
    expect(path.carries(START + DATAGRAM_PROOF_MS + 1)).toBe(true);
  });

  it('is reported once as blocked after a second without acknowledgements from an active peer', () => {
    const path = provenPath();
    path.sent(1, START);
    const nowMs = START + DATAGRAM_BLOCKED_MS;
    expect(path.tick(nowMs - 1, nowMs - 1)).toBe(false);
    expect(path.tick(nowMs, START)).toBe(false);
    expect(path.state).toBe('ok');
    expect(path.tick(nowMs, START + 1)).toBe(true);
    expect(path.state).toBe('blocked');
    expect(path.tick(nowMs + 1, nowMs + 1)).toBe(false);
  });

  it('is never marked blocked while no acknowledgement is pending', () => {
    const path = provenPath();
    for (const nowMs of [START + DATAGRAM_BLOCKED_MS, START + 60_000])
      expect(path.tick(nowMs, nowMs)).toBe(false);
  });

  it.each([0, 0.999])('probes with increasing back-off while blocked, with jitter %d', (random) => {
    const { path, nowMs } = blockedPath(random);
    const at: number[] = [];
    for (let ms = nowMs; ms < nowMs + 120_000; ms += 10) if (path.takeProbe(ms)) at.push(ms);
    const gaps = at.slice(1).map((ms, i) => ms - (at[i] ?? 0));
    const scale = 0.5 + random / 2;
    expect(gaps[0]).toBeGreaterThanOrEqual(BLOCKED_PROBE_MS_MIN * scale - 10);
    expect(gaps[0]).toBeLessThanOrEqual(BLOCKED_PROBE_MS_MIN * scale + 10);
    expect(gaps).toEqual(gaps.toSorted((a, b) => a - b));
    expect(gaps.at(-1)).toBeGreaterThanOrEqual(BLOCKED_PROBE_MS_MAX * scale - 10);
    expect(gaps.at(-1)).toBeLessThanOrEqual(BLOCKED_PROBE_MS_MAX);
  });

  it('is probed again soon after a datagram arrives from the peer', () => {
    const { path, nowMs } = blockedPath();
    for (let ms = nowMs; ms < nowMs + 60_000; ms += 10) path.takeProbe(ms);
    const laterMs = nowMs + 60_000 + BLOCKED_PROBE_MS_MAX / 4;
    path.takeProbe(laterMs);
    path.heard();
    expect(path.takeProbe(laterMs + DATAGRAM_PROBE_MS)).toBe(true);
  });

  it('is used again after the first acknowledgement, which is reported once', () => {
    const { path, nowMs } = blockedPath();
    path.sent(1, nowMs);
    expect(path.acknowledged(1, nowMs + 1)).toBe(true);
    expect([path.state, path.carries(nowMs + 1)]).toEqual(['ok', true]);
    path.sent(2, nowMs + 2);
    expect(path.acknowledged(3, nowMs + 3)).toBe(false);
  });

  it('must be verified again after a key change, and stays blocked until then if it was blocked', () => {
    const proven = provenPath();
    proven.renew(START + 10);
    expect([proven.state, proven.carries(START + 10)]).toEqual(['unproven', false]);
    const { path, nowMs } = blockedPath();
    path.renew(nowMs + 5);
    expect(path.state).toBe('blocked');
    expect(path.takeProbe(nowMs + 5)).toBe(true);
    path.sent(0, nowMs + 5);
    expect(path.acknowledged(1, nowMs + 6)).toBe(true);
  });
});
