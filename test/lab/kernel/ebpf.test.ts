/** The eBPF loader against the real kernel. test/lab/query-senders.test.ts runs a program that it has attached. */
import { expect, onTestFinished, test } from 'vitest';
import { attachProgram, BpfMap, isMap } from '../../../src/linux/syscalls/ebpf.ts';
import { exit } from '../../../src/linux/syscalls/ebpf-assembler.ts';

test('a map stores, replaces and deletes values, and rejects buffers of the wrong size', () => {
  const map = new BpfMap({ name: 'test', type: 'lruHash', keyBytes: 2, valueBytes: 3, entries: 1024 });
  onTestFinished(() => map[Symbol.dispose]());
  const [key, value] = [Buffer.from('ab'), Buffer.alloc(3)];
  expect(map.lookup(key, value)).toBe(false);
  map.update(key, Buffer.from('one'));
  map.update(key, Buffer.from('two'));
  expect([map.lookup(key, value), value.toString()]).toEqual([true, 'two']);
  expect([map.delete(key), map.delete(key), map.lookup(key, value)]).toEqual([true, false, false]);
  expect(() => map.lookup(key, Buffer.alloc(2))).toThrow('values of 3 bytes');
  map[Symbol.dispose]();
  expect(() => map.lookup(key, value)).toThrow('cannot access eBPF map test: EBADF');
});

test('the error for a rejected program has the reason of the verifier', () => {
  expect(() => attachProgram({ name: 'no_result', hook: 'cgroupEgress', code: exit }, -1)).toThrow(
    /^cannot load eBPF program no_result: EACCES\n.*R0 !read_ok/s,
  );
});

test('a descriptor counts as a map only if its type and sizes are the expected ones', () => {
  const wanted = { name: 'wanted', type: 'hash', keyBytes: 4, valueBytes: 8, entries: 2 } as const;
  using map = new BpfMap(wanted);
  expect([isMap(map.fd, wanted), isMap(0, wanted)]).toEqual([true, false]);
  for (const change of [{ type: 'array' }, { keyBytes: 8 }, { valueBytes: 4 }, { entries: 20 }] as const)
    expect(isMap(map.fd, { ...wanted, ...change })).toBe(false);
});
