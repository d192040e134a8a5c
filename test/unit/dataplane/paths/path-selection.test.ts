import { describe, expect, test } from 'vitest';
import { Evidence } from '../../../../src/dataplane/paths/evidence.ts';
import {
  initialSelection,
  type KnownPath,
  type PathSelection,
  selectPath,
} from '../../../../src/dataplane/paths/path-selection.ts';
import type { PathKind, PathSetup } from '../../../../src/dataplane/paths/path-setup.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

const possible: PathSetup = { possible: true, via: toIp('10.99.1.12'), mtu: 1500 };
const away: PathSetup = { possible: false, wanted: true, reason: 'it is behind a router' };
const unwanted: PathSetup = { possible: false, wanted: false, reason: 'it is not configured' };

/** A peer with two paths, of which the test says which answer. */
class Peer {
  readonly direct: KnownPath;
  readonly tunnel: KnownPath;
  selection: PathSelection;
  nowMs = 0;

  constructor(inherited: PathKind | null = null, direct: PathSetup = possible, tunnel: PathSetup = possible) {
    this.direct = { setup: direct, evidence: new Evidence() };
    this.tunnel = { setup: tunnel, evidence: new Evidence() };
    this.selection = initialSelection(inherited, 0);
    this.#select();
  }

  /** Lets seconds pass with a probe every tenth of a second on each path. */
  pass(seconds: number, answering: readonly PathKind[]): PathSelection {
    for (const endMs = this.nowMs + seconds * 1000; this.nowMs < endMs; ) {
      this.nowMs += 100;
      for (const kind of ['direct', 'tunnel'] as const) {
        const { evidence } = this[kind];
        if (answering.includes(kind)) evidence.answered(this.nowMs - 1, this.nowMs);
        else evidence.lost(this.nowMs - 1, this.nowMs);
      }
      this.#select();
    }
    return this.selection;
  }

  #select(): void {
    this.selection = selectPath(this.selection, { direct: this.direct, tunnel: this.tunnel }, this.nowMs);
  }
}

const BOTH: readonly PathKind[] = ['direct', 'tunnel'];

describe('a new peer', () => {
  test('takes the tunnel until direct is proven, and then direct at once', () => {
    const peer = new Peer();
    expect(peer.selection).toMatchObject({ kind: 'tunnel', state: 'unproven' });
    expect(peer.pass(0.1, BOTH)).toMatchObject({ kind: 'direct', state: 'direct', reason: null });
  });

  test('takes direct by the lookup where there is no tunnel', () => {
    const peer = new Peer(null, possible, unwanted);
    expect(peer.selection).toMatchObject({ kind: 'direct', state: 'unproven' });
  });

  test('that never answers takes the path of the route lookup, and keeps it', () => {
    const peer = new Peer();
    const reason = 'no probe was ever answered; a packet filter may drop them';
    expect(peer.pass(3, [])).toMatchObject({ kind: 'direct', state: 'unproven', reason });
    expect(peer.pass(300, [])).toMatchObject({ kind: 'direct', state: 'unproven' });
    expect(peer.pass(0.1, BOTH)).toMatchObject({ kind: 'direct', state: 'direct' });
  });

  test('that answers by the tunnel alone, such as behind a cloud that checks addresses, keeps the tunnel and says why', () => {
    const peer = new Peer();
    const reason =
      'the direct path has never answered: something between the hosts drops packets of containers';
    expect(peer.pass(300, ['tunnel'])).toMatchObject({ kind: 'tunnel', state: 'tunnel', reason });
    // The check is switched off.
    expect(peer.pass(0.1, BOTH)).toMatchObject({ kind: 'direct', state: 'direct' });
  });

  test('without a possible path is down, and says why', () => {
    expect(new Peer(null, away, unwanted).selection).toMatchObject({
      kind: null,
      state: 'down',
      reason: 'it is behind a router, and it is not configured',
    });
    expect(new Peer(null, unwanted, away).selection.reason).toBe('it is behind a router');
  });
});

describe('a path that dies', () => {
  test('is left within three seconds for the other one', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    expect(peer.pass(2.5, ['tunnel'])).toMatchObject({ kind: 'tunnel', state: 'tunnel' });
    expect(peer.selection.reason).toBe('the direct path stopped answering');
  });

  test('is kept while the other one does not answer either, as down', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    expect(peer.pass(60, [])).toMatchObject({ kind: 'direct', state: 'down' });
    expect(peer.selection.reason).toBe('no path answers probes any more');
    expect(peer.pass(1, ['tunnel'])).toMatchObject({ kind: 'tunnel', state: 'tunnel' });
  });

  test('is not left when both are back at about the same time', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    peer.pass(60, []);
    expect(peer.pass(10, BOTH)).toMatchObject({ kind: 'direct', state: 'direct' });
  });

  test('is used again after ten seconds of proof, and at most once a minute', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    peer.pass(5, ['tunnel']);
    expect(peer.pass(9.5, BOTH)).toMatchObject({ kind: 'tunnel' });
    expect(peer.pass(1, BOTH)).toMatchObject({ kind: 'direct' });
    peer.pass(5, ['tunnel']);
    expect(peer.pass(50, BOTH)).toMatchObject({ kind: 'tunnel' });
    expect(peer.pass(6, BOTH)).toMatchObject({ kind: 'direct' });
  });

  test('is left whenever it is dead, however short ago the last change was', () => {
    const peer = new Peer();
    peer.pass(60, BOTH);
    peer.pass(3, ['tunnel']);
    expect(peer.selection.kind).toBe('tunnel');
    expect(peer.pass(3, ['direct'])).toMatchObject({ kind: 'direct' });
    expect(peer.pass(3, ['tunnel'])).toMatchObject({ kind: 'tunnel' });
  });
});

describe('a restart', () => {
  test('changes nothing that is right', () => {
    expect(new Peer('direct').selection).toMatchObject({ kind: 'direct', state: 'unproven' });
    expect(new Peer('direct').pass(60, BOTH)).toMatchObject({ kind: 'direct', state: 'direct' });
    expect(new Peer('tunnel').pass(60, ['tunnel'])).toMatchObject({ kind: 'tunnel', state: 'tunnel' });
    expect(new Peer('tunnel').pass(60, [])).toMatchObject({ kind: 'tunnel', state: 'unproven' });
  });

  test('is no way around the minute', () => {
    const peer = new Peer('tunnel');
    expect(peer.pass(59, BOTH)).toMatchObject({ kind: 'tunnel' });
    expect(peer.pass(2, BOTH)).toMatchObject({ kind: 'direct' });
  });
});

test('a path that is no longer possible is left at once', () => {
  const peer = new Peer();
  peer.pass(60, BOTH);
  const paths = { direct: { ...peer.direct, setup: away }, tunnel: peer.tunnel };
  expect(selectPath(peer.selection, paths, peer.nowMs)).toMatchObject({
    kind: 'tunnel',
    state: 'tunnel',
    reason: 'it is behind a router',
  });
});

test.each([
  ['the configuration had switched it off', unwanted, 'direct'],
  ['it had been out of reach', away, 'tunnel'],
])('within the minute after a restart, if the direct path is back and %s', (_, setup, kind) => {
  const peer = new Peer('direct');
  peer.pass(5, BOTH);
  const paths = { direct: { ...peer.direct, setup }, tunnel: peer.tunnel };
  peer.selection = selectPath(peer.selection, paths, peer.nowMs);
  expect(peer.selection.kind).toBe('tunnel');
  expect(peer.pass(0.1, BOTH).kind).toBe(kind);
});
