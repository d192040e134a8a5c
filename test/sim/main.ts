/** `npm run sim`: the simulator over the register machine and, in every fifth seed, the real subnet state machine. */
import { runSimulator } from '../../raft/sim/index.ts';
import { subnetWorkload } from './subnet-workload.ts';

/** Only every fifth seed runs the subnet state machine, whose commands cost more than the rest of a run. */
const SUBNET_EVERY = 5;

await runSimulator(import.meta.url, (seed) => (seed % SUBNET_EVERY === 0 ? subnetWorkload() : {}));
