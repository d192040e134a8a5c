/** Forbidden clients keep trying while Debian's nftables unit is reloaded and restarted. Only in the long run. */
import { once } from 'node:events';
import { createServer, type Socket } from 'node:net';
import { join } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { expect, onTestFinished, test } from 'vitest';
import { run } from '../support/command.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { until } from '../support/eventually.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import { runTool } from '../support/lab/lab-firewall.ts';
import { Namespace } from '../support/lab/namespace.ts';
import { open } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

const FLUSHES = 20;
/** A forbidden connection must have ended this long after the unit has loaded its rules. */
const ENDED_MS = 5_000;
const ATTEMPT_EVERY_MS = 20;
const HEARTBEAT_MS = 100;
/** The wait for data that must be dropped. */
const DROPPED_MS = 500;
/** One server keeps sending, one sends first after the repair, and one has a port like a client's. */
const PORTS = { busy: 7_000, idle: 7_001, high: 61_500 };
/** The flush filter lets no connection into a named network begin. */
const INBOUND = 'LAN to an enforced network';
/**
 * The filter drops this way's replies too. So it opens only by chance, if a second flush falls between the repairs of
 * two tables. lab/firewall/flush opens it each time.
 */
const OUTBOUND = 'egress network to the LAN';
const TABLES = ['tsflannel-networks', 'tsflannel-restricted', 'tsflannel-policy', 'tsflannel-egress'];

interface End {
  readonly namespace: Namespace;
  readonly address: string;
}

let root: DebianRoot;
let forbidden: Record<string, readonly [client: End, server: End]>;
let permitted: readonly [client: End, server: End];
/** The servers' ends of all connections, and the names of the ways on which a client's data has reached one. */
const accepted = new Set<Socket>();
const reached: string[] = [];

useLab(async (lab) => {
  const l2 = await lab.l2('lan');
  const machine = await lab.host('a', { l2, address: '10.99.1.11/24', gateway: '10.99.1.99' });
  const neighbour = await lab.host('o', { l2, address: '10.99.1.99/24', gateway: machine.address });
  // Docker's overlays cannot be on the root, which is one itself.
  const images = join(machine.directory, 'docker');
  await run(['mount', '--mkdir', '--types', 'tmpfs', 'none', images]);
  root = await DebianRoot.on(machine, { '/var/lib/docker': images });
  await root.installProgram();
  await root.shell(`
    systemctl --quiet enable --now nftables
    systemctl --quiet enable --now docker
    tar -c -C /bin busybox | docker import - tools
    tsflannel init --iface eth0 --docker
    tsflannel network create jail --egress internet --egress-projects shop --timeout 60s
    tsflannel network create enforced --policy enforce --timeout 60s
    docker network create --label com.docker.compose.project=shop shop_default`);
  const container = async (network: string): Promise<End> => {
    const format = '{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}';
    const text = await root.shell(`
      id=$(docker run --detach --network ${network} --stop-signal KILL tools /busybox sleep inf)
      docker inspect --format '${format}' "$id"`);
    const [pid, address = ''] = text.trim().split(' ');
    return { namespace: new Namespace(network, `../..${root.pathOf(`/proc/${pid}/ns/net`)}`), address };
  };
  const [jail, db, project] = [
    await container('jail'),
    await container('enforced'),
    await container('shop_default'),
  ];
  const host = { namespace: machine, address: machine.address };
  const lan = { namespace: neighbour, address: neighbour.address };
  forbidden = {
    [INBOUND]: [lan, db],
    'egress network to its host': [jail, host],
    [OUTBOUND]: [jail, lan],
    'confined project to its host': [project, host],
    'confined project to the LAN': [project, lan],
  };
  permitted = [host, jail];
  for (const { namespace } of [host, lan, db, jail]) await serve(namespace);
});

async function serve(on: Namespace): Promise<void> {
  for (const port of Object.values(PORTS)) {
    const server = createServer((socket) => {
      accepted.add(socket.setNoDelay());
      socket.on('error', () => undefined).on('close', () => accepted.delete(socket));
      socket.on('data', (way) => reached.push(String(way)));
    });
    inNamespace(on.netns, () => server.listen(port).unref());
    await once(server, 'listening');
  }
}

/** Tries every forbidden way again and again during `action`. Resolves to the connections that began, with their ways. */
async function attemptDuring(action: () => Promise<void>): Promise<ReadonlyMap<Socket, string>> {
  const began = new Map<Socket, string>();
  const ports = Object.values(PORTS);
  let waiting: Socket[] = [];
  let round = 0;
  const giveUp = (): void => {
    for (const socket of waiting) if (!began.has(socket)) socket.destroy();
  };
  const timer = setInterval(() => {
    giveUp();
    const port = ports[round++ % ports.length] ?? expect.unreachable();
    waiting = Object.entries(forbidden).map(([way, [client, server]]) => {
      const socket = open(client.namespace, server.address, port).on('error', () => undefined);
      return socket.once('connect', () => began.set(socket.setNoDelay().resume(), way));
    });
  }, ATTEMPT_EVERY_MS);
  await action().finally(() => clearInterval(timer));
  giveUp();
  return began;
}

function sendFromServers(isChosen: (port: number | undefined) => boolean): void {
  for (const socket of accepted) if (isChosen(socket.localPort)) socket.write('.');
}

test(`five seconds after each of ${FLUSHES} flushes, no forbidden connection is open`, {
  timeout: 600_000,
}, async () => {
  const kept = open(permitted[0].namespace, permitted[1].address, PORTS.busy).setNoDelay().resume();
  await once(kept, 'connect');
  const heartbeat = setInterval(() => sendFromServers((port) => port !== PORTS.idle), HEARTBEAT_MS);
  onTestFinished(() => {
    clearInterval(heartbeat);
    kept.destroy();
  });

  const counts = Object.fromEntries(Object.keys(forbidden).map((way) => [way, { began: 0, open: 0 }]));
  for (let flush = 0; flush < FLUSHES; flush++) {
    let limit: Promise<void> | undefined;
    const began = await attemptDuring(async () => {
      await root.shell(`systemctl ${flush % 2 === 0 ? 'reload' : 'restart'} nftables`);
      limit = setTimeout(ENDED_MS);
      await until('the tables are back', async () => {
        const listed = await runTool(root.host, 'nft list tables');
        return TABLES.every((name) => listed.includes(`table ip ${name}\n`));
      });
    });
    await limit;

    sendFromServers(() => true);
    for (const [socket, way] of began) socket.write(way);
    await setTimeout(DROPPED_MS);
    kept.write('permitted');
    await until('the permitted connection carries data', async () => reached.includes('permitted'));
    for (const [way, count] of Object.entries(counts)) {
      count.began += [...began.values()].filter((each) => each === way).length;
      count.open += reached.filter((each) => each === way).length;
    }
    // The next flush would let their retransmissions through.
    for (const socket of began.keys()) socket.resetAndDestroy();
    for (const socket of accepted) if (socket.remotePort !== kept.localPort) socket.resetAndDestroy();
    reached.length = 0;
  }

  process.stdout.write(`${JSON.stringify(counts)}\n`);
  for (const [way, count] of Object.entries(counts)) {
    if (way !== OUTBOUND)
      expect(count.began > 0, `whether connections from the ${way} began`).toBe(way !== INBOUND);
    expect(count.open, `connections from the ${way} that stayed open`).toBe(0);
  }
});
