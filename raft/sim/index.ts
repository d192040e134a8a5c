/**
 * The simulator for users of the library: it runs your state machine on the real core, with simulated networks, disks
 * and clocks, and checks the rules of Raft after every step. `simulate` runs one seed; `runSimulator` is a whole
 * program.
 */

export type { Report } from './command-line.ts';
export { runSimulator, type Workload } from './command-line.ts';
export { Random } from './random.ts';
export { check, ViolationError } from './safety-ledger.ts';
export { type SimulationOptions, type SimulationResult, simulate, type Violation } from './simulate.ts';
export type { SimulatedProcess } from './simulated-replica.ts';
export type { SwarmParameters } from './swarm.ts';
