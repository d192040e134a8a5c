/** The expected bytes follow the instruction encoding of RFC 9669. */
import { expect, test } from 'vitest';
import {
  aside,
  assemble,
  type Code,
  call,
  compute,
  exit,
  jump,
  jumpIf,
  label,
  load,
  set,
  setToAddress,
  setToMap,
  store,
  swapBytes,
} from '../../../../src/linux/syscalls/ebpf-assembler.ts';

const hex = (code: Code): readonly string[] => assemble(code).toString('hex').match(/.{16}/g) ?? [];

test.each<[string, Code, ...string[]]>([
  ['r0 = 1', set('r0', 1), 'b700000001000000'],
  ['r6 = r1', set('r6', 'r1'), 'bf16000000000000'],
  ['r8 ^= r0', compute('r8', '^=', 'r0'), 'af08000000000000'],
  ['r7 >>= 34', compute('r7', '>>=', 34), '7707000022000000'],
  ['r3 -= r2', compute('r3', '-=', 'r2'), '1f23000000000000'],
  ['r4 <<= 56', compute('r4', '<<=', 56), '6704000038000000'],
  ['r1 = be16 r1', swapBytes('r1', 16), 'dc01000010000000'],
  ['r2 = r10 - 16', setToAddress('r2', ['r10', -16]), 'bfa2000000000000', '07020000f0ffffff'],
  ['r1 = map 7', setToMap('r1', 7), '1811000007000000', '0000000000000000'],
  ['r0 = *(u32 *)(r6 + 40)', load('r0', 'u32', ['r6', 40]), '6160280000000000'],
  ['r7 = *(u8 *)(r10 - 1)', load('r7', 'u8', ['r10', -1]), '71a7ffff00000000'],
  ['*(u64 *)(r10 - 8) = r1', store(['r10', -8], 'u64', 'r1'), '7b1af8ff00000000'],
  ['*(u16 *)(r0 + 4) = 3', store(['r0', 4], 'u16', 3), '6a00040003000000'],
  ['call skb_load_bytes', call('skb_load_bytes'), '850000001a000000'],
  ['exit', exit, '9500000000000000'],
])('the eBPF assembler encodes %s', (_, code, ...expected) => {
  expect(hex(code)).toEqual(expected);
});

test('resolves labels forwards and backwards, across nested lists and wide instructions', () => {
  const [forwards, , , backwards, next] = hex([
    label('start'),
    jumpIf('r1', '==', 5, 'end'),
    [[setToMap('r1', 7)], jumpIf('r1', '>', 'r2', 'start')],
    jump('end'),
    [label('end'), exit],
  ]);
  expect([forwards, backwards, next]).toEqual(['1501040005000000', '2d21fcff00000000', '0500000000000000']);
});

test('code that is set aside follows the program, and its own aside follows it', () => {
  const [toRare, toRarer] = [jumpIf('r1', '==', 1, 'rare'), jumpIf('r1', '==', 2, 'rarer')];
  const rarer = [label('rarer'), set('r0', 2), exit];
  expect(hex([toRare, aside([label('rare'), toRarer, aside(rarer), exit]), set('r0', 0), exit])).toEqual(
    hex([toRare, set('r0', 0), exit, label('rare'), toRarer, exit, rarer]),
  );
});

test.each<[string, Code, RegExp]>([
  ['a missing label', jump('nowhere'), /"nowhere" is not defined/],
  ['a repeated label', [label('a'), exit, label('a')], /"a" is defined twice/],
  ['a constant that the kernel would read as negative', set('r0', 2 ** 31), /out of range/],
  ['a jump that is too far', [jump('end'), Array(2 ** 15).fill(exit), label('end')], /out of range/],
])('the eBPF assembler rejects %s', (_, code, message) => {
  expect(() => assemble(code)).toThrow(message);
});

test('generated labels with the same description stay distinct', () => {
  const code = [Symbol('end'), Symbol('end')].map((end) => [jump(end), exit, label(end)]);
  expect(hex(code)).toEqual([...hex(code[0] ?? []), ...hex(code[1] ?? [])]);
});
