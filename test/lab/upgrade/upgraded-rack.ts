/**
 * Runs many learners of a release in one process: `upgraded-rack.js TOKEN VOTERS FIRST COUNT EXECUTABLE`. Each SIGUSR2 restarts
 * half of them with this build. Each SIGHUP replaces a container of the first and the last, of which only their lists tell.
 * The last line of the output is the present `RackReport`.
 */
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname } from 'node:path';
import { compileFunction } from 'node:vm';
import { EMPTY_STATE, MemoryStorage } from '../../../raft/index.ts';
import { parseToken } from '../../../src/cluster/admission/token.ts';
import { ListExchange } from '../../../src/cluster/lists/list-exchange.ts';
import { Replica } from '../../../src/cluster/replica/replica.ts';
import { EMPTY_LIST, type HostList, loggedList } from '../../../src/cluster/state/containers/host-list.ts';
import { leaseKey } from '../../../src/cluster/state/leases/lease.ts';
import { mapLimited } from '../../../src/lib/async/map-limited.ts';
import { ipAdd, toIp } from '../../../src/lib/net/ip.ts';
import {
  containersIn,
  fail,
  join,
  type Learner,
  replicaOptions,
  takeLease,
} from '../../bench/simulated-host.ts';

const AT_ONCE = 10;
const REPORT_MS = 500;

interface View {
  readonly subnets: readonly string[];
  readonly containers: readonly string[];
  /** The number of other learners whose lists arrive. */
  readonly lists: number;
}

export interface RackReport {
  readonly upgraded: number;
  readonly changes: number;
  /** The containers that the rack's hosts run. */
  readonly containers: readonly string[];
  /** The lowest index that all have applied. */
  readonly applied: number;
  /** What the hosts know, without duplicates. */
  readonly views: readonly View[];
}

interface Build {
  readonly Replica: typeof Replica;
  readonly ListExchange: typeof ListExchange;
}

interface Host {
  readonly learner: Learner;
  readonly storage: MemoryStorage;
  readonly replica: Replica;
  readonly lists: ListExchange;
  list: HostList;
}

/** A release is one bundle without exports. Its last statement, which runs the command line, is replaced. */
function loadRelease(executable: string): Build {
  const path = `${dirname(executable)}/program.cjs`;
  // This build has already registered the same names of native types.
  const bundle = readFileSync(path, 'utf8').replaceAll(/\.struct\(\s*"\w+",/g, '.struct(');
  const modules = bundle.slice(0, bundle.lastIndexOf('void runCli('));
  const source = `${modules}; init_replica(); init_list_exchange(); return { Replica, ListExchange };`;
  return compileFunction(source, ['require', '__filename', '__dirname'])(
    createRequire(path),
    path,
    dirname(path),
  );
}

async function start(build: Build, learner: Learner, storage: MemoryStorage, list: HostList): Promise<Host> {
  const replica = await build.Replica.start(replicaOptions(learner, storage));
  const lists = new build.ListExchange({
    nodeId: learner.identity.nodeId,
    onChange: () => undefined,
    onError: (error) => fail('lists', String(error)),
  });
  lists.attach(replica);
  lists.publish(list);
  return { learner, storage, replica, lists, list };
}

function namesIn({ containers }: HostList): readonly string[] {
  return containers.flatMap(({ names }) => names.slice(0, 1));
}

function viewOf({ replica, lists, list }: Host): View {
  const { state } = replica;
  if (state === null) return { subnets: [], containers: [], lists: 0 };
  const newer = lists.newerThanLog(state);
  const others = [...state.members.values()].filter(({ replicaId }) => replicaId !== replica.id);
  const known = others.map(({ nodeId }) => newer.get(nodeId) ?? loggedList(state, nodeId));
  const learners = others.filter(({ replicaId }) => !replica.isVoter(replicaId));
  return {
    subnets: [...state.leases.values()].map(leaseKey).sort(),
    containers: [list, ...known].flatMap(namesIn).sort(),
    lists: learners.filter(({ nodeId }) => lists.versionOf(nodeId) !== null).length,
  };
}

const [text = '', voters = '', first = '', count = '', executable = ''] = process.argv.slice(2);
const token = parseToken(text);
if (token === undefined) throw new Error('usage: upgraded-rack.js TOKEN VOTERS FIRST COUNT EXECUTABLE');
const release = loadRelease(executable);
const addresses = Array.from({ length: Number(count) }, (_, place) => ipAdd(toIp(first), place));
const joined = await mapLimited(addresses, AT_ONCE, async (address) => {
  const learner = await join(token, voters.split(',').map(toIp), address);
  return { learner, list: { ...EMPTY_LIST, containers: containersIn(await takeLease(learner)) } };
});
const hosts = await Promise.all(
  joined.map(({ learner, list }) => start(release, learner, new MemoryStorage(EMPTY_STATE), list)),
);
let upgraded = 0;
let changes = 0;

process.on('SIGUSR2', async () => {
  for (const { learner, storage, replica, lists, list } of hosts.slice(
    upgraded,
    upgraded + hosts.length / 2,
  )) {
    await lists.close();
    await replica.close();
    hosts[upgraded] = await start({ Replica, ListExchange }, learner, storage.reopened(), list);
    upgraded += 1;
  }
});

process.on('SIGHUP', () => {
  changes += 1;
  for (const host of [...hosts.slice(0, 1), ...hosts.slice(-1)]) {
    const names = [`changed-${host.replica.id}-${changes}`];
    const containers = host.list.containers.map((each, place) => (place === 0 ? { ...each, names } : each));
    host.list = { ...host.list, containers };
    host.lists.publish(host.list);
  }
});

let printed = '';
setInterval(() => {
  const views = new Map(hosts.map(viewOf).map((view) => [JSON.stringify(view), view]));
  const report: RackReport = {
    upgraded,
    changes,
    containers: hosts.flatMap(({ list }) => namesIn(list)),
    applied: Math.min(...hosts.map(({ replica }) => replica.raft.applied)),
    views: [...views.values()],
  };
  const line = `${JSON.stringify(report)}\n`;
  if (line !== printed) process.stdout.write(line);
  printed = line;
}, REPORT_MS);
