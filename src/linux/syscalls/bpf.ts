/**
 * Assembles classic BPF programs, with which the kernel filters what a socket receives. A program has an accumulator A, an
 * index register X and a few memory slots. It loads values in network byte order. Pure.
 */

/** One instruction. A jump gives the number of instructions to skip. */
export type Instruction = readonly [code: number, ifTrue: number, ifFalse: number, operand: number];

export const loadWord = (at: number): Instruction => [0x20, 0, 0, at];
export const loadHalf = (at: number): Instruction => [0x28, 0, 0, at];
export const loadByte = (at: number): Instruction => [0x30, 0, 0, at];
export const loadWordAfterX = (at: number): Instruction => [0x40, 0, 0, at];
export const loadHalfAfterX = (at: number): Instruction => [0x48, 0, 0, at];
export const loadByteAfterX = (at: number): Instruction => [0x50, 0, 0, at];
export const loadConstant = (value: number): Instruction => [0x00, 0, 0, value];
export const loadX = (value: number): Instruction => [0x01, 0, 0, value];
export const ipv4HeaderLengthToX: Instruction = [0xb1, 0, 0, 0];
export const store = (slot: number): Instruction => [0x02, 0, 0, slot];
export const recall = (slot: number): Instruction => [0x60, 0, 0, slot];
export const recallX = (slot: number): Instruction => [0x61, 0, 0, slot];
export const xor = (value: number): Instruction => [0xa4, 0, 0, value];
export const shiftRight = (bits: number): Instruction => [0x74, 0, 0, bits];
export const shiftRightByX: Instruction = [0x7c, 0, 0, 0];
export const subtractX: Instruction = [0x1c, 0, 0, 0];
export const aToX: Instruction = [0x07, 0, 0, 0];
export const xToA: Instruction = [0x87, 0, 0, 0];
export const jump = (skip: number): Instruction => [0x05, 0, 0, skip];
export const skipIf = (value: number, skip: number): Instruction => [0x15, skip, 0, value];
/** Runs the next instruction only if the accumulator A equals `value`. */
export const onlyIf = (value: number): Instruction => [0x15, 0, 1, value];
export const onlyIfAtLeast = (value: number): Instruction => [0x35, 0, 1, value];
export const onlyIfAnyBit = (mask: number): Instruction => [0x45, 0, 1, mask];
export const pass: Instruction = [0x06, 0, 0, 0xffff_ffff];
export const drop: Instruction = [0x06, 0, 0, 0];

/** Encodes a program as an array of `struct sock_filter`, whose fields are in host byte order. */
export function assemble(program: readonly Instruction[]): Uint8Array {
  const bytes = new Uint8Array(8 * program.length);
  const [halves, words] = [new Uint16Array(bytes.buffer), new Uint32Array(bytes.buffer)];
  for (const [place, [code, ifTrue, ifFalse, operand]] of program.entries()) {
    halves[4 * place] = code;
    bytes.set([ifTrue, ifFalse], 8 * place + 2);
    words[2 * place + 1] = operand;
  }
  return bytes;
}
