/**
 * The default state machine of a simulation: some registers and a digest of all commands, so that a missing, additional
 * or misplaced command changes the state permanently.
 */

import { crc32 } from 'node:zlib';
import type { CommandEntry } from '../core/types.ts';
import type { StateMachine } from '../runtime/state-machine.ts';
import type { Random } from './random.ts';

const REGISTERS = 16;

export class RegisterMachine implements StateMachine<number> {
  /** Snapshots are stable because `snapshot` copies the state. */
  readonly hasStableSnapshots = true;
  #registers = new Uint32Array(REGISTERS);
  #digest = 0;

  /** Applies a command: its first byte selects a register, and the last four bytes are its new value. */
  apply(entry: CommandEntry): number {
    const bytes = Buffer.from(entry.payload);
    const register = (bytes[0] ?? 0) % REGISTERS;
    const previous = this.#registers[register] ?? 0;
    this.#registers[register] = bytes.readUInt32BE(bytes.length - 4);
    this.#digest = crc32(bytes, this.#digest);
    return previous;
  }

  /** Returns the snapshot in pieces. The state is copied first, because the pieces are generated lazily. */
  snapshot(): Iterable<Uint8Array> {
    return pieces(this.#registers.slice(), this.#digest);
  }

  restore(data: Uint8Array): void {
    const state = JSON.parse(Buffer.from(data).toString());
    this.#registers = Uint32Array.from(state.registers);
    this.#digest = state.digest;
  }

  /** Creates a random command. `count` makes all commands of a run different. */
  static command(random: Random, count: number): Uint8Array {
    const bytes = Buffer.alloc(1 + random.integer(4, 64));
    bytes.writeUInt8(random.integer(0, REGISTERS - 1));
    bytes.writeUInt32BE(count, bytes.length - 4);
    return bytes;
  }
}

function* pieces(registers: Uint32Array, digest: number): Generator<Uint8Array> {
  yield Buffer.from(`{"digest":${digest},"registers":[`);
  for (let i = 0; i < REGISTERS; i += 4) {
    yield Buffer.from(`${registers.subarray(i, i + 4).join(',')}${i + 4 < REGISTERS ? ',' : ']}'}`);
  }
}
