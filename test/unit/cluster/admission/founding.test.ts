/** When several hosts create clusters at once and name each other, exactly one host continues. */
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { foundingError } from '../../../../src/cluster/admission/founding.ts';
import type { AnswerOf } from '../../../../src/cluster/rpc/rpc.ts';
import { type Ip, ipFromBigInt, toIp } from '../../../../src/lib/net/ip.ts';
import { probeAnswer } from '../fixtures.ts';

const answer = (state: AnswerOf<'probe'>['state'], address: Ip, peers: readonly Ip[]) =>
  probeAnswer({ state, address, peers });

const a = toIp('10.0.0.9');
const b = toIp('10.0.0.10');
const at = (host: Ip): { host: string; port: number } => ({ host, port: 6473 });

describe('init, after checking its listed peers,', () => {
  it('is refused if a peer is already a cluster member', () => {
    expect(foundingError(a, at(b), answer('member', b, []), 'initialising')).toMatchObject({
      code: 'peer-in-cluster',
      exitCode: 7,
    });
  });

  it('is refused on the numerically higher address when two hosts initialise at once', () => {
    expect(foundingError(a, at(b), answer('initialising', b, [a, b]), 'initialising')).toBeNull();
    expect(foundingError(b, at(a), answer('initialising', a, [a, b]), 'initialising')).toMatchObject({
      code: 'founded-elsewhere',
      exitCode: 7,
    });
  });

  it('is refused if a peer has already decided to create the cluster, but not the reverse', () => {
    expect(foundingError(a, at(b), answer('founding', b, [a, b]), 'initialising')).toMatchObject({
      exitCode: 7,
    });
    expect(foundingError(a, at(b), answer('initialising', b, [a, b]), 'founding')).toBeNull();
  });

  it('proceeds if a peer creates a cluster that does not list this host', () => {
    expect(foundingError(b, at(a), answer('initialising', a, [toIp('10.0.0.1')]), 'initialising')).toBeNull();
  });

  it('proceeds on exactly one of any two hosts', async () => {
    const ip = fc.bigInt(1n, 0xffff_fffen).map((value) => ipFromBigInt(4, value));
    await fc.assert(
      fc.property(ip, ip, fc.constantFrom('initialising', 'founding'), (x, y, round) => {
        fc.pre(x !== y);
        const refused = [
          foundingError(x, at(y), answer(round, y, [x]), round),
          foundingError(y, at(x), answer(round, x, [y]), round),
        ].filter((refusal) => refusal !== null);
        expect(refused).toHaveLength(1);
      }),
    );
  });
});
