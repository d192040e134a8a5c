/**
 * Counts how often the first packet of a container arrives on another host, when that container has its default route on a
 * private network and is on the network `tsflannel` too. The agent's permission races with the container's program.
 */
import { executable } from '../support/lab/agent.ts';
import { Lab } from '../support/lab/lab.ts';
import { bind } from '../support/lab/sockets.ts';
import { startShopPair } from './shop-hosts.ts';
import { markdownTable } from './table.ts';

const STARTS = 20;
const PORT = 8125;
/** Docker takes the default route from the first network by name. */
const PRIVATE = 'app_default';
const NETWORKS = `--network ${PRIVATE} --network tsflannel`;

/** The commands that start a job, for each way. Each takes the job's name and what follows the options. */
const WAYS: Readonly<Record<string, (name: string, rest: string) => readonly string[]>> = {
  'docker run': (name, rest) => [`run --name ${name} ${NETWORKS} ${rest}`],
  'create, connect and start': (name, rest) => [
    `create --name ${name} --network ${PRIVATE} ${rest}`,
    `network connect tsflannel ${name}`,
    `start --attach ${name}`,
  ],
};

export interface FirstPacketsRow {
  readonly setup: string;
  readonly way: string;
  readonly starts: number;
  readonly arrived: number;
}

export async function measureFirstPackets(
  { against }: { readonly against?: string | undefined },
  progress: (text: string) => void,
): Promise<readonly FirstPacketsRow[]> {
  progress('first packets of containers on two networks');
  const rows = await measureBuild('this build', executable());
  return against === undefined ? rows : [...rows, ...(await measureBuild('other build', against))];
}

async function measureBuild(setup: string, file: string): Promise<readonly FirstPacketsRow[]> {
  await using lab = await Lab.createPlain();
  const [{ engine }, other] = await startShopPair(lab, 't', file);
  await engine.docker(['network', 'create', PRIVATE]);
  const sink = await other.engine.runContainer('sink', ['--network=tsflannel']);
  await using socket = await bind(sink.namespace, '0.0.0.0', PORT);
  let received = '';
  socket.on('message', (datagram) => {
    received += datagram.toString('latin1');
  });

  const rows: FirstPacketsRow[] = [];
  for (const [way, commandsFor] of Object.entries(WAYS)) {
    const names = Array.from({ length: STARTS }, (_, number) => `job-${rows.length}-${number}-x`);
    for (const name of names) {
      // nslookup sends one datagram with the job's name, does not repeat it, and fails after a second.
      const job = `busybox nslookup -retry=1 -timeout=1 -port=${PORT} -type=a ${name}. ${sink.address}`;
      for (const line of commandsFor(name, job)) await engine.docker(line.split(' ')).catch(() => undefined);
      await engine.docker(['rm', name]);
    }
    rows.push({
      setup,
      way,
      starts: STARTS,
      arrived: names.filter((name) => received.includes(name)).length,
    });
  }
  return rows;
}

export function firstPacketsTable(rows: readonly FirstPacketsRow[]): string {
  return markdownTable(
    ['a container on two networks', 'started by', 'first packets that arrived'],
    rows.map(({ setup, way, starts, arrived }) => [setup, way, `${arrived} of ${starts}`]),
  );
}
