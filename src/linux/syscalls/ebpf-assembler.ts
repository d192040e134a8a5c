/**
 * Assembles eBPF programs (RFC 9669) for little-endian machines. Pure.
 *
 * A program starts with its context in r1 and ends with its result in r0. A helper takes its arguments in r1 to r5,
 * overwrites them, and returns its result in r0; r6 to r9 keep their values. r10 points to the end of a 512-byte stack.
 *
 * @example
 * assemble([set('r0', 0), jumpIf('r1', '==', 0, 'end'), compute('r0', '+=', 1), label('end'), exit]);
 */

export type Register = `r${0 | 1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 | 10}`;
/** A register, or a signed 32-bit constant. */
export type Operand = Register | number;

interface Instruction {
  readonly opcode: number;
  readonly destination?: Register;
  readonly source?: Register;
  /** The offset of a memory access, or the label that a jump goes to. */
  readonly offset?: number | LabelName;
  readonly constant?: number;
}

/** A symbol is a generated name, which cannot collide with another. */
type LabelName = string | symbol;

interface Label {
  readonly label: LabelName;
}

interface Aside {
  readonly aside: Code;
}

/** Lists nest, so that functions can return parts of a program. */
export type Code = Instruction | Label | Aside | readonly Code[];

export const INSTRUCTION_BYTES = 8;

const CLASS = { loadWide: 0x00, load: 0x01, storeConstant: 0x02, store: 0x03, jump: 0x05, compute: 0x07 };
const FROM_REGISTER = 0x08;
const MEMORY = 0x60;
const TO_BIG_ENDIAN = 0xdc;
/** The source register that marks a wide constant as the file descriptor of a map (BPF_PSEUDO_MAP_FD). */
const MAP_FD: Register = 'r1';
/** The source register that asks for the address of the map's only value instead (BPF_PSEUDO_MAP_VALUE). */
const MAP_VALUE: Register = 'r2';
const SIZES = { u8: 0x10, u16: 0x08, u32: 0x00, u64: 0x18 };
const OPERATIONS = {
  '+=': 0x00,
  '-=': 0x10,
  '*=': 0x20,
  '|=': 0x40,
  '&=': 0x50,
  '<<=': 0x60,
  '>>=': 0x70,
  '%=': 0x90,
  '^=': 0xa0,
  '=': 0xb0,
};
/** The opcodes of conditional jumps. `&` holds if the operands have a bit in common. */
const COMPARISONS = { '==': 0x10, '>': 0x20, '>=': 0x30, '&': 0x40, '!=': 0x50, '<': 0xa0, '<=': 0xb0 };
/** The kernel's helper functions by number (linux/bpf.h). None of these is reserved for GPL programs. */
const HELPERS = {
  map_lookup_elem: 1,
  map_update_elem: 2,
  map_delete_elem: 3,
  ktime_get_ns: 5,
  skb_store_bytes: 9,
  l4_csum_replace: 11,
  tail_call: 12,
  redirect: 23,
  skb_load_bytes: 26,
  get_hash_recalc: 34,
  skb_pull_data: 39,
  skb_adjust_room: 50,
  skb_cgroup_id: 79,
  skb_ancestor_cgroup_id: 83,
  redirect_neigh: 152,
  ktime_get_coarse_ns: 160,
};

export type Operation = keyof typeof OPERATIONS;
export type Comparison = keyof typeof COMPARISONS;
export type Helper = keyof typeof HELPERS;
export type Size = keyof typeof SIZES;
/** A place in memory: a register that holds a pointer, and an offset from it. */
export type Address = readonly [base: Register, offset: number];

function withOperand(opcode: number, destination: Register, operand: Operand): Instruction {
  return typeof operand === 'number'
    ? { opcode, destination, constant: operand }
    : { opcode: opcode | FROM_REGISTER, destination, source: operand };
}

/** Unsigned 64-bit arithmetic. */
export function compute(destination: Register, operation: Operation, operand: Operand): Code {
  return withOperand(CLASS.compute | OPERATIONS[operation], destination, operand);
}

export function set(destination: Register, operand: Operand): Code {
  return compute(destination, '=', operand);
}

/** Converts the low bits of a register to or from network byte order, and clears the other bits. */
export function swapBytes(destination: Register, bits: 16 | 32): Code {
  return { opcode: TO_BIG_ENDIAN, destination, constant: bits };
}

export function setToAddress(destination: Register, [base, offset]: Address): Code {
  return [set(destination, base), compute(destination, '+=', offset)];
}

/** Sets a register to the map that has this file descriptor. It takes the room of two instructions. */
export function setToMap(destination: Register, fd: number): Code {
  return [{ opcode: CLASS.loadWide | SIZES.u64, destination, source: MAP_FD, constant: fd }, { opcode: 0 }];
}

/** Sets a register to the address of the value of an array that has one entry. It takes the room of two instructions. */
export function setToMapValue(destination: Register, fd: number): Code {
  return [
    { opcode: CLASS.loadWide | SIZES.u64, destination, source: MAP_VALUE, constant: fd },
    { opcode: 0 },
  ];
}

export function load(destination: Register, size: Size, [source, offset]: Address): Code {
  return { opcode: CLASS.load | MEMORY | SIZES[size], destination, source, offset };
}

export function store([destination, offset]: Address, size: Size, operand: Operand): Code {
  return typeof operand === 'number'
    ? { opcode: CLASS.storeConstant | MEMORY | SIZES[size], destination, offset, constant: operand }
    : { opcode: CLASS.store | MEMORY | SIZES[size], destination, offset, source: operand };
}

export function label(name: LabelName): Code {
  return { label: name };
}

/**
 * Puts rarely run code behind the rest of the program, so that the usual path takes fewer jumps and fills fewer cache lines.
 * The code must begin with a label, and end the program.
 */
export function aside(code: Code): Code {
  return { aside: code };
}

function layOut(program: Code): readonly (Instruction | Label)[] {
  const items = flatten(program);
  return [
    ...items.filter((item) => 'opcode' in item || 'label' in item),
    ...items.flatMap((item) => ('aside' in item ? layOut(item.aside) : [])),
  ];
}

function flatten(code: Code): readonly (Instruction | Label | Aside)[] {
  return 'opcode' in code || 'label' in code || 'aside' in code ? [code] : code.flatMap(flatten);
}

export function jump(target: LabelName): Code {
  return { opcode: CLASS.jump, offset: target };
}

/** Jumps by an unsigned 64-bit comparison. */
export function jumpIf(left: Register, comparison: Comparison, right: Operand, target: LabelName): Code {
  return { ...withOperand(CLASS.jump | COMPARISONS[comparison], left, right), offset: target };
}

export function call(helper: Helper): Code {
  return { opcode: CLASS.jump | 0x80, constant: HELPERS[helper] };
}

export const exit: Code = { opcode: CLASS.jump | 0x90 };

/** Encodes a program. Throws for a missing or repeated label, and for a number that does not fit its field. */
export function assemble(program: Code): Buffer {
  const instructions: Instruction[] = [];
  const labels = new Map<LabelName, number>();
  for (const item of layOut(program)) {
    if ('opcode' in item) instructions.push(item);
    else if (labels.has(item.label)) throw new Error(`eBPF label "${String(item.label)}" is defined twice`);
    else labels.set(item.label, instructions.length);
  }

  const distance = (from: number, target: LabelName): number => {
    const to = labels.get(target);
    if (to === undefined) throw new Error(`eBPF label "${String(target)}" is not defined`);
    return to - from - 1;
  };
  const bytes = Buffer.alloc(INSTRUCTION_BYTES * instructions.length);
  instructions.forEach(({ opcode, destination = 'r0', source = 'r0', offset = 0, constant = 0 }, index) => {
    const at = INSTRUCTION_BYTES * index;
    bytes.writeUInt8(opcode, at);
    bytes.writeUInt8((Number(source.slice(1)) << 4) | Number(destination.slice(1)), at + 1);
    bytes.writeInt16LE(typeof offset === 'number' ? offset : distance(index, offset), at + 2);
    bytes.writeInt32LE(constant, at + 4);
  });
  return bytes;
}
