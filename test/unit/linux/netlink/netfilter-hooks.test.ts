import { constants } from 'node:os';
import { expect, test } from 'vitest';
import { MessageWriter } from '../../../../src/linux/netlink/codec.ts';
import { errnoError } from '../../../../src/linux/netlink/errors.ts';
import { type Hook, NetfilterHooks } from '../../../../src/linux/netlink/firewall/netfilter-hooks.ts';
import type { Dump } from '../../../../src/linux/netlink/handle.ts';

const FORWARD: Hook = { family: 'ip', name: 'forward' };
/** Payloads from Debian's Linux 6.12. */
const CAPTURED = {
  chain:
    '020000000e0005006e665f7461626c6573000000160004006e66745f646f5f636861696e5f69707634000000080001000000000208000200000000002800068008000200000000011c000180060001007400000006000300630000000500020002000000',
  program:
    '02000000140004006e665f686f6f6b5f72756e5f62706600080001000000000208000200000000071800068008000200000000020c0001800800010000000001',
  conntrack:
    '02000000110005006e665f636f6e6e747261636b000000000f0004006e665f636f6e6669726d00000800010000000004080002007fffffff',
  appArmor:
    '020000001a00040061707061726d6f725f69705f706f7374726f757465000000080001000000000408000200ffffff1f',
};

/** A reader whose kernel gives `respond` each request's payload, and returns the payloads from it. All are in hex. */
function readerOf(hooks: readonly Hook[], respond: (request: string) => readonly string[]): NetfilterHooks {
  const list = async <T>({ write, decode }: Dump<T>): Promise<readonly T[]> => {
    const writer = new MessageWriter();
    write(writer);
    return respond(writer.bytes().toString('hex')).flatMap((hex) => decode(Buffer.from(hex, 'hex')) ?? []);
  };
  return new NetfilterHooks(hooks, { list, close: () => undefined });
}

test.each([
  ['an nftables chain', CAPTURED.chain, 'nf_tables', null],
  ['an eBPF program', CAPTURED.program, null, 1],
  ["a module's function", CAPTURED.conntrack, 'nf_conntrack', null],
  ['a built-in function', CAPTURED.appArmor, null, null],
])('decodes %s', async (_, payload, module, programId) => {
  expect(await readerOf([FORWARD], () => [payload]).list()).toEqual([{ hook: FORWARD, module, programId }]);
});

test('requests each hook by its family and number', async () => {
  const requests: string[] = [];
  await readerOf([FORWARD, { family: 'bridge', name: 'output' }], (request) => {
    requests.push(request);
    return [];
  }).list();
  expect(requests).toEqual(['020000000800010000000002', '070000000800010000000003']);
});

test('rejects a function without a name, whose module is unknown too', async () => {
  const unnamed = '0200000008000100000000020800020000000000';
  await expect(readerOf([FORWARD], () => [unnamed]).list()).rejects.toThrow('CONFIG_KALLSYMS');
});

test('returns null for a kernel without the list, and rejects on other errors', async () => {
  const failing = (errno: number): NetfilterHooks =>
    readerOf([FORWARD], () => {
      throw errnoError(errno, 'list');
    });
  expect(await failing(constants.errno.EINVAL).list()).toBeNull();
  await expect(failing(constants.errno.EPERM).list()).rejects.toMatchObject({ code: 'EPERM' });
});
