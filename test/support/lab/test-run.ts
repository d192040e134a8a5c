/** Runs a traffic control program on one frame, with BPF_PROG_TEST_RUN. It attaches nothing and sends nothing. */
import koffi from 'koffi';
import type { BpfProgram } from '../../../src/linux/syscalls/ebpf.ts';
import {
  aside,
  type Code,
  exit,
  load,
  type Register,
  store,
} from '../../../src/linux/syscalls/ebpf-assembler.ts';
import { errno } from '../../../src/linux/syscalls/libc.ts';
import { SKB } from '../../../src/linux/syscalls/tc-context.ts';

/** The index of the interface on which the frame arrives. That is the loopback interface, whose MAC is all zeros. */
export const TEST_INDEX = 1;

const SYS_BPF = process.arch === 'arm64' ? 280 : 321;
const BPF_PROG_TEST_RUN = 10;
/** Room for `struct __sk_buff`. The kernel accepts a longer one that ends with zeros. */
const CONTEXT_BYTES = 256;
/** The offset of `cb[0]`, a field of the context that programs may use freely. */
const SCRATCH = 48;
/** Room for headers that a program adds. */
const GROWTH_BYTES = 128;
const [U32, POINTER] = ['uint32_t', 'uint8_t *'];
const ATTRIBUTES = koffi.struct({
  ...{ fd: U32, verdict: 'int32_t', frameBytes: U32, resultBytes: U32, frame: POINTER, result: POINTER },
  ...{ repeat: U32, duration: U32, contextBytes: U32, contextResultBytes: U32 },
  ...{ context: POINTER, contextResult: POINTER },
});
const bpf = koffi
  .load(null)
  .func('syscall', 'long', ['long', 'long', koffi.inout(koffi.pointer(ATTRIBUTES)), 'long']);

export interface TestContext {
  readonly mark?: number;
  readonly gsoSize?: number;
  /** Needs a program from `exposingTcIndex`, as does that of the result. */
  readonly tcIndex?: number;
}

export interface TestResult {
  readonly verdict: number;
  /** The frame, its mark and its priority after the program. */
  readonly frame: Buffer;
  readonly mark: number;
  readonly priority: number;
  readonly tcIndex: number;
}

/**
 * Makes a program take `tc_index` from a scratch field, and leave it there, because a test run neither sets nor reports it.
 * `context` is the register in which the program keeps its context.
 */
export function exposingTcIndex(code: Code, context: Register): Code {
  const move = (base: Register, from: number, to: number): Code => [
    load('r2', 'u32', [base, from]),
    store([base, to], 'u32', 'r2'),
  ];
  const reportAtExits = (part: Code): Code => {
    if (part === exit) return [move(context, SKB.tcIndex, SCRATCH), exit];
    if ('aside' in part) return aside(reportAtExits(part.aside));
    return Array.isArray(part) ? part.map(reportAtExits) : part;
  };
  return [move('r1', SCRATCH, SKB.tcIndex), reportAtExits(code)];
}

export function testRun(
  { fd }: BpfProgram,
  frame: Buffer,
  { mark = 0, gsoSize = 0, tcIndex = 0 }: TestContext = {},
): TestResult {
  const [result, context] = [Buffer.alloc(frame.length + GROWTH_BYTES), Buffer.alloc(CONTEXT_BYTES)];
  context.writeUInt32LE(mark, SKB.mark);
  context.writeUInt32LE(gsoSize, SKB.gsoSize);
  context.writeUInt32LE(tcIndex, SCRATCH);
  const run = {
    ...{ fd, verdict: 0, frameBytes: frame.length, resultBytes: result.length, frame, result },
    ...{ repeat: 1, duration: 0, contextBytes: context.length, contextResultBytes: context.length },
    ...{ context, contextResult: context },
  };
  if (bpf(SYS_BPF, BPF_PROG_TEST_RUN, run, koffi.sizeof(ATTRIBUTES)) < 0)
    throw new Error(`BPF_PROG_TEST_RUN failed with errno ${errno()}`);
  return {
    verdict: run.verdict,
    frame: result.subarray(0, run.resultBytes),
    mark: context.readUInt32LE(SKB.mark),
    priority: context.readUInt32LE(SKB.priority),
    tcIndex: context.readUInt32LE(SCRATCH),
  };
}
