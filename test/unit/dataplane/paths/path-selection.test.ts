import { describe, expect, test } from 'vitest';
import type { PathKind } from '../../../../src/api/path-kinds.ts';
import { Evidence } from '../../../../src/dataplane/paths/evidence.ts';
import {
  initialSelection,
  type KnownPath,
  type PathSelection,
  selectPath,
} from '../../../../src/dataplane/paths/path-selection.ts';
import type { PathSetup } from '../../../../src/dataplane/paths/path-setup.ts';
import { UdpCheck } from '../../../../src/dataplane/paths/udp-check.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

const possible = { possible: true, via: toIp('10.99.1.12'), mtu: 1500 } as const;
const away = { possible: false, wanted: true, reason: 'it is behind a router' } as const;
const unwanted = { possible: false, wanted: false, reason: 'it is not configured' } as const;
type Setup = typeof possible | typeof away | typeof unwanted;

function path(kind: PathKind, setup: Setup, evidence = new Evidence()): KnownPath {
  return { kind, setup: { kind, ...setup } satisfies PathSetup, evidence, udp: new UdpCheck() };
}

/** A peer with a direct path, a tunnel and perhaps more paths. The test says which of them reply to probes. */
class Peer {
  paths: readonly KnownPath[];
  selection: PathSelection;
  nowMs = 0;

  constructor(
    inherited: PathKind | null = null,
    direct: Setup = possible,
    tunnel: Setup = possible,
    ...more: KnownPath[]
  ) {
    this.paths = [path('direct', direct), path('vxlan', tunnel), ...more];
    this.selection = initialSelection(inherited, 0);
    this.#select();
  }

  /** Changes the setup of the direct path, and keeps its probe results. */
  setDirect(setup: Setup): PathSelection {
    this.paths = this.paths.map((old) => (old.kind === 'direct' ? path('direct', setup, old.evidence) : old));
    this.#select();
    return this.selection;
  }

  /** Lets seconds pass with a probe every tenth of a second on each path. */
  pass(seconds: number, answering: readonly PathKind[]): PathSelection {
    for (const endMs = this.nowMs + seconds * 1000; this.nowMs < endMs;) {
      this.nowMs += 100;
      for (const { kind, evidence } of this.paths) {
        if (answering.includes(kind)) evidence.answered(this.nowMs - 1, this.nowMs);
        else evidence.lost(this.nowMs - 1, this.nowMs);
      }
      this.#select();
    }
    return this.selection;
  }

  #select(): void {
    this.selection = selectPath(this.selection, this.paths, this.nowMs);
  }
}

const BOTH: readonly PathKind[] = ['direct', 'vxlan'];

describe('path selection for a new peer', () => {
  test('uses the tunnel until the direct path is verified, then switches immediately', () => {
    const peer = new Peer();
    expect(peer.selection).toMatchObject({ kind: 'vxlan', state: 'unproven' });
    expect(peer.pass(0.1, BOTH)).toMatchObject({ kind: 'direct', state: 'direct', reason: null });
  });

  test('uses the direct path from the route lookup if there is no tunnel', () => {
    const peer = new Peer(null, possible, unwanted);
    expect(peer.selection).toMatchObject({ kind: 'direct', state: 'unproven' });
  });

  test('keeps the path from the route lookup if the peer never responds', () => {
    const peer = new Peer();
    const reason = 'no probe has ever had a reply; a packet filter may drop them';
    expect(peer.pass(3, [])).toMatchObject({ kind: 'direct', state: 'unproven', reason });
    expect(peer.pass(300, [])).toMatchObject({ kind: 'direct', state: 'unproven' });
    expect(peer.pass(0.1, BOTH)).toMatchObject({ kind: 'direct', state: 'direct' });
  });

  test('keeps the tunnel and gives the reason if only the tunnel responds', () => {
    const peer = new Peer();
    const reason = 'the direct path has never responded';
    expect(peer.pass(300, ['vxlan'])).toMatchObject({ kind: 'vxlan', state: 'vxlan', reason });
    // The check is switched off.
    expect(peer.pass(0.1, BOTH)).toMatchObject({ kind: 'direct', state: 'direct' });
  });

  test('reports the peer as down, with the reason, if no path is possible', () => {
    expect(new Peer(null, away, unwanted).selection).toMatchObject({
      kind: null,
      state: 'down',
      reason: 'it is behind a router, and it is not configured',
    });
    expect(new Peer(null, unwanted, away).selection.reason).toBe('it is behind a router');
  });
});

describe('a failed path', () => {
  test('fails over to the other path within three seconds', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    expect(peer.pass(2.5, ['vxlan'])).toMatchObject({ kind: 'vxlan', state: 'vxlan' });
    expect(peer.selection.reason).toBe('the direct path stopped responding');
  });

  test('is kept and marked as down while the other path is also failing', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    expect(peer.pass(60, [])).toMatchObject({ kind: 'direct', state: 'down' });
    expect(peer.selection.reason).toBe('no path responds to probes any more');
    expect(peer.pass(1, ['vxlan'])).toMatchObject({ kind: 'vxlan', state: 'vxlan' });
  });

  test('is kept if both paths recover at about the same time', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    peer.pass(60, []);
    expect(peer.pass(10, BOTH)).toMatchObject({ kind: 'direct', state: 'direct' });
  });

  test('is not said to have stopped when the peer returns and the other path replies first', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    peer.pass(9, []);
    peer.paths[1]?.evidence.answered(peer.nowMs + 1, peer.nowMs + 2);
    expect(selectPath(peer.selection, peer.paths, peer.nowMs + 2)).toMatchObject({
      state: 'direct',
      reason: 'the peer responds on the tunnel, and the direct path is being checked',
    });
  });

  test('is said to have just stopped while the other path has not been probed since', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    for (let ms = 1; ms <= 20; ms++) peer.paths[0]?.evidence.lost(peer.nowMs + ms, peer.nowMs + 500);
    expect(selectPath(peer.selection, peer.paths, peer.nowMs + 500)).toMatchObject({
      state: 'direct',
      reason: 'the direct path has just stopped responding',
    });
  });

  test('is used again after ten seconds of replies, and at most once a minute', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    peer.pass(5, ['vxlan']);
    expect(peer.pass(9.5, BOTH)).toMatchObject({ kind: 'vxlan' });
    expect(peer.pass(1, BOTH)).toMatchObject({ kind: 'direct' });
    peer.pass(5, ['vxlan']);
    expect(peer.pass(50, BOTH)).toMatchObject({ kind: 'vxlan' });
    expect(peer.pass(6, BOTH)).toMatchObject({ kind: 'direct' });
  });

  test('always fails over, however recent the last path change was', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    peer.pass(3, ['vxlan']);
    expect(peer.selection.kind).toBe('vxlan');
    expect(peer.pass(3, ['direct'])).toMatchObject({ kind: 'direct' });
    expect(peer.pass(3, ['vxlan'])).toMatchObject({ kind: 'vxlan' });
  });
});

describe('an agent restart', () => {
  test('does not change working paths', () => {
    expect(new Peer('direct').selection).toMatchObject({ kind: 'direct', state: 'unproven' });
    expect(new Peer('direct').pass(60, BOTH)).toMatchObject({ kind: 'direct', state: 'direct' });
    expect(new Peer('vxlan').pass(60, ['vxlan'])).toMatchObject({ kind: 'vxlan', state: 'vxlan' });
    expect(new Peer('vxlan').pass(60, [])).toMatchObject({ kind: 'vxlan', state: 'unproven' });
  });

  test('does not bypass the limit of one switch back per minute', () => {
    const peer = new Peer('vxlan');
    expect(peer.pass(59, BOTH)).toMatchObject({ kind: 'vxlan' });
    expect(peer.pass(2, BOTH)).toMatchObject({ kind: 'direct' });
  });
});

test('a path that is no longer possible is abandoned immediately', () => {
  const peer = new Peer();
  peer.pass(60, BOTH);
  expect(peer.setDirect(away)).toMatchObject({
    kind: 'vxlan',
    state: 'vxlan',
    reason: 'it is behind a router',
  });
});

test.each([
  ['the configuration had disabled it', unwanted, 'direct'],
  ['it had been unreachable', away, 'vxlan'],
])(
  'the right path is chosen in the minute after a restart if the direct path is back and %s',
  (_, setup, kind) => {
    const peer = new Peer('direct');
    peer.pass(5, BOTH);
    expect(peer.setDirect(setup).kind).toBe('vxlan');
    peer.setDirect(possible);
    expect(peer.pass(0.1, BOTH).kind).toBe(kind);
  },
);

describe('path selection among three paths', () => {
  const ALL: readonly PathKind[] = [...BOTH, 'wireguard'];
  const newPeer = (): Peer => new Peer(null, possible, possible, path('wireguard', possible));

  test('starts on the last path, and moves up to each preferred path that replies', () => {
    const peer = newPeer();
    expect(peer.selection.kind).toBe('wireguard');
    expect(peer.pass(1, ['vxlan', 'wireguard']).kind).toBe('vxlan');
    expect(peer.pass(0.1, ALL)).toMatchObject({ kind: 'direct', reason: null });
  });

  test('skips a dead second path, and is down only when all are dead', () => {
    const peer = newPeer();
    peer.pass(60, ALL);
    expect(peer.pass(2.5, ['wireguard']).state).toBe('wireguard');
    expect(peer.pass(5, [])).toMatchObject({ kind: 'wireguard', state: 'down' });
  });

  test('returns to each failed path only after ten seconds of replies on that path', () => {
    const peer = newPeer();
    peer.pass(60, ALL);
    expect(peer.pass(5, ['vxlan', 'wireguard']).kind).toBe('vxlan');
    peer.pass(5, ['wireguard']);
    expect(peer.pass(9.5, ['vxlan', 'wireguard']).kind).toBe('wireguard');
    expect(peer.pass(1, ALL).kind).toBe('vxlan');
    expect(peer.pass(9.5, ALL).kind).toBe('direct');
  });
});

test('when the tunnel protocol changes, traffic moves to the new tunnel and not to a dead direct path', () => {
  const peer = new Peer();
  peer.pass(60, BOTH);
  peer.pass(5, ['vxlan']);
  peer.paths = peer.paths.map((old) => (old.kind === 'vxlan' ? path('wireguard', possible) : old));
  expect(peer.pass(5, [])).toMatchObject({ kind: 'wireguard', state: 'down' });
});
