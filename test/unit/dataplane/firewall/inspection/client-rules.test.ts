import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { iptablesBase } from '../../../../../src/dataplane/firewall/inspection/base-chains.ts';
import {
  clientRules,
  drops,
  namedSources,
} from '../../../../../src/dataplane/firewall/inspection/client-rules.ts';
import { endsInDrop } from '../../../../../src/dataplane/firewall/inspection/evaluator.ts';
import type { RoutedPacket } from '../../../../../src/dataplane/firewall/inspection/packet-match.ts';
import { ipToBigInt, toIp } from '../../../../../src/lib/net/ip.ts';

const PACKET: RoutedPacket = {
  src: toIp('100.64.7.1'),
  dst: toIp('10.5.1.2'),
  in: 'wg0',
  out: 'docker0',
  protocol: 'tcp',
  port: 80,
  state: 'new',
  isForHost: false,
};

function forward(rules: readonly string[]) {
  const chain = { policy: 'DROP', rules: rules.map((rule) => `-A FORWARD ${rule}`) };
  const allowed = { policy: '-', rules: ['-A ALLOWED -j ACCEPT'] };
  return iptablesBase('filter', new Map(Object.entries({ FORWARD: chain, ALLOWED: allowed })), 'FORWARD');
}

test.each(['ACCEPT', 'ALLOWED'])(
  'a further sample reads only its own rule of a list with -j %s',
  (target) => {
    const list = Array.from(
      { length: 3_000 },
      (_, at) => `-s 100.${64 + (at >> 8)}.${at & 255}.0/24 -j ${target}`,
    );
    const { base, chains } = clientRules(forward(list), PACKET);

    const read = new Set<string>();
    const watched = (chains.get('FORWARD') ?? []).map(
      (rule) =>
        new Proxy(rule, {
          get(own, key) {
            read.add(own.whole.text);
            return Reflect.get(own, key);
          },
        }),
    );
    const rules = { base, chains: new Map(chains).set('FORWARD', watched) };
    const follow = (packet: RoutedPacket): readonly unknown[] => {
      const src = ipToBigInt(packet.src);
      return [drops(rules, packet), [...namedSources([rules], packet, { first: src, last: src })].length];
    };

    expect(follow({ ...PACKET, src: toIp('192.0.2.1') })).toEqual([true, 0]);
    read.clear();
    expect(follow(PACKET)).toEqual([false, 1]);
    expect([...read]).toEqual([`-A FORWARD -s 100.64.7.0/24 -j ${target}`]);
  },
);

test('nested, overlapping and negated sources give the verdict of the whole chain', async () => {
  const last = fc.nat(31);
  const sources = fc.oneof(
    fc.constant(''),
    fc.constantFrom('10.8.0.0/27', '10.8.0.0/29', '10.8.0.16/28').map((prefix) => `-s ${prefix} `),
    last.map((at) => `! -s 10.8.0.${at}/32 `),
    fc.tuple(last, fc.nat(8)).map(([at, more]) => `-m iprange --src-range 10.8.0.${at}-10.8.0.${at + more} `),
  );
  const rule = fc
    .tuple(sources, fc.constantFrom('ACCEPT', 'DROP', 'ALLOWED'))
    .map((words) => words.join('-j '));

  await fc.assert(
    fc.property(fc.array(rule, { maxLength: 8 }), last, (list, at) => {
      const base = forward(list);
      const packet = { ...PACKET, src: toIp(`10.8.0.${at}`) };
      expect(drops(clientRules(base, PACKET), packet)).toBe(endsInDrop(base, packet));
    }),
  );
});
