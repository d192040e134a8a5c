/** An eBPF program on a netfilter hook, as another tool would attach it. It counts the packets, and accepts them. */
import koffi from 'koffi';
import { BpfMap, Descriptor } from '../../../src/linux/syscalls/ebpf.ts';
import {
  assemble,
  compute,
  exit,
  INSTRUCTION_BYTES,
  load,
  set,
  setToMapValue,
  store,
} from '../../../src/linux/syscalls/ebpf-assembler.ts';
import { inNamespace } from './in-namespace.ts';
import type { Namespace } from './namespace.ts';

const SYS_BPF = process.arch === 'arm64' ? 280 : 321;
const PROGRAM_TYPE_NETFILTER = 32;
const ATTACH_TYPE_NETFILTER = 45;
const NFPROTO_IPV4 = 2;
const HOOKS = { prerouting: 0, input: 1, forward: 2, postrouting: 4 };
/** The kernel lets a program share its priority with no other function. */
const PRIORITY = 7;
const NF_ACCEPT = 1;
const U32 = 'uint32_t';

const programLoad = command(5, {
  type: U32,
  count: U32,
  code: 'uint8_t *',
  license: 'const char *',
  unused: 'uint8_t [44]',
  attachType: U32,
});
const linkCreate = command(28, {
  program: U32,
  target: U32,
  attachType: U32,
  flags: U32,
  family: U32,
  hook: U32,
  priority: U32,
});

export class NetfilterProgram implements Disposable {
  readonly #counter = new BpfMap({ name: 'packets', type: 'array', keyBytes: 4, valueBytes: 4, entries: 1 });
  readonly #link: Descriptor;

  constructor({ netns }: Pick<Namespace, 'netns'>, hook: keyof typeof HOOKS) {
    const code = assemble([
      setToMapValue('r1', this.#counter.fd),
      load('r2', 'u32', ['r1', 0]),
      compute('r2', '+=', 1),
      store(['r1', 0], 'u32', 'r2'),
      set('r0', NF_ACCEPT),
      exit,
    ]);
    const [count, attachType] = [code.length / INSTRUCTION_BYTES, ATTACH_TYPE_NETFILTER];
    using program = programLoad({
      type: PROGRAM_TYPE_NETFILTER,
      count,
      code,
      license: 'Apache-2.0',
      attachType,
    });
    const place = { family: NFPROTO_IPV4, hook: HOOKS[hook], priority: PRIORITY };
    this.#link = inNamespace(netns, () => linkCreate({ program: program.fd, attachType, ...place }));
  }

  packets(): number {
    const value = Buffer.alloc(4);
    this.#counter.lookup(Buffer.alloc(4), value);
    return value.readUInt32LE();
  }

  [Symbol.dispose](): void {
    this.#link[Symbol.dispose]();
    this.#counter[Symbol.dispose]();
  }
}

/** Declares a command of bpf(2) with the leading fields of its `union bpf_attr`. Those that a call omits are zero. */
function command(number: number, fields: Record<string, string>): (attributes: object) => Descriptor {
  const type = koffi.struct(fields);
  const syscall = koffi.load(null).func('syscall', 'long', ['long', 'long', koffi.pointer(type), 'long']);
  return (attributes) => {
    const fd = syscall(SYS_BPF, number, attributes, koffi.sizeof(type));
    if (fd < 0) throw new Error(`bpf command ${number} failed with errno ${koffi.errno()}`);
    return new Descriptor(fd);
  };
}
