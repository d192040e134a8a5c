/** When several hosts found clusters at once and name each other, exactly one host goes on. */
import fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { foundingError } from '../../../../src/cluster/admission/founding.ts';
import type { AnswerOf } from '../../../../src/cluster/rpc.ts';
import { type Ip, ipFromBigInt, toIp } from '../../../../src/lib/net/ip.ts';
import { probeAnswer } from '../fixtures.ts';

const answer = (state: AnswerOf<'probe'>['state'], address: Ip, peers: readonly Ip[]) =>
  probeAnswer({ state, address, peers });

const a = toIp('10.0.0.9');
const b = toIp('10.0.0.10');
const at = (host: Ip): { host: string; port: number } => ({ host, port: 6473 });

describe('what a named peer says before a cluster is founded', () => {
  it('refuses beside a member of a cluster', () => {
    expect(foundingError(a, at(b), answer('member', b, []), 'initialising')).toMatchObject({
      code: 'peer-in-cluster',
      exitCode: 7,
    });
  });

  it('refuses on the higher address, by value and not by text', () => {
    expect(foundingError(a, at(b), answer('initialising', b, [a, b]), 'initialising')).toBeNull();
    expect(foundingError(b, at(a), answer('initialising', a, [a, b]), 'initialising')).toMatchObject({
      code: 'founded-elsewhere',
      exitCode: 7,
    });
  });

  it('refuses beside one that has decided before it, and not the other way round', () => {
    expect(foundingError(a, at(b), answer('founding', b, [a, b]), 'initialising')).toMatchObject({
      exitCode: 7,
    });
    expect(foundingError(a, at(b), answer('initialising', b, [a, b]), 'founding')).toBeNull();
  });

  it('goes on beside one that founds a cluster without this host', () => {
    expect(foundingError(b, at(a), answer('initialising', a, [toIp('10.0.0.1')]), 'initialising')).toBeNull();
  });

  it('lets exactly one of any two go on', () => {
    const ip = fc.bigInt(1n, 0xffff_fffen).map((value) => ipFromBigInt(4, value));
    fc.assert(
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
