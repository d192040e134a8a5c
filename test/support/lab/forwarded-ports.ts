/** Hosts, servers and clients for the tests of forwarded ports. */
import type { Socket } from 'node:dgram';
import { once } from 'node:events';
import { existsSync, mkdirSync, readFileSync, truncateSync, writeFileSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { join } from 'node:path';
import { run } from '../command.ts';
import { NGINX } from '../docker/shop.ts';
import { eventually } from '../eventually.ts';
import { FakeEngine } from '../fakes/fake-engine.ts';
import { Agent } from './agent.ts';
import type { DebianRelease } from './firewall-tools.ts';
import { inNamespace } from './in-namespace.ts';
import type { Container, Host, L2, Lab } from './lab.ts';
import type { Namespace } from './namespace.ts';
import { bind } from './sockets.ts';

export const CLIENT = '198.51.100.7';
export const DOWNLOAD_BYTES = 100_000_000;
/** The options of `docker run` that give a container this machine's programs. */
export const MOUNTS = ['/usr', '/lib', '/lib64', '/etc/group', '/var/cache']
  .filter(existsSync)
  .map((path) => `--volume=${path}:${path}:ro`);
const SSH = '/var/cache/tsflannel-ssh/bookworm/usr';

export interface Site {
  readonly lan: L2;
  readonly router: Namespace;
  readonly client: Host;
  /** Creates the host 10.99.1.NUMBER. */
  host(name: string, number: number, tools?: DebianRelease): Promise<Host>;
}

/** A LAN for the cluster, and a client behind its router. */
export async function siteWithClient(lab: Lab): Promise<Site> {
  const lan = await lab.l2('lan');
  const wan = await lab.l2('wan');
  const router = await lab.router('router', [
    { l2: lan, address: '10.99.1.1/24' },
    { l2: wan, address: '198.51.100.1/24' },
  ]);
  const client = await lab.host('client', { l2: wan, address: `${CLIENT}/24`, gateway: '198.51.100.1' });
  const host: Site['host'] = (name, number, tools) =>
    lab.host(name, {
      l2: lan,
      address: `10.99.1.${number}/24`,
      gateway: '10.99.1.1',
      ...(tools && { tools }),
    });
  return { lan, router, client, host };
}

/** An agent with a fake engine, and the rules that Docker has for published ports. */
export class Publisher extends Agent implements AsyncDisposable {
  readonly #engine: FakeEngine;

  constructor(host: Host, engine: FakeEngine) {
    super(host, undefined, { DOCKER_HOST: `unix://${engine.socket}` });
    this.#engine = engine;
  }

  static async on(host: Host): Promise<Publisher> {
    return new Publisher(host, await FakeEngine.start());
  }

  /** Creates a container that publishes these ports for TCP and UDP. */
  async publish(lab: Lab, ports: readonly number[]): Promise<Container> {
    const container = await lab.container(`${this.host.name}c`, this.host, {
      address: '172.17.0.2/16',
      gateway: '172.17.0.1/16',
      hasRuntimePort: true,
    });
    const Ports = ['tcp', 'udp'].flatMap((Type) =>
      ports.map((port) => ({ IP: '0.0.0.0', Type, PrivatePort: port, PublicPort: port })),
    );
    const rules = [
      '*nat',
      ':DOCKER -',
      '-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER',
      ...Ports.map(
        ({ Type, PublicPort }) =>
          `-A DOCKER -p ${Type} --dport ${PublicPort} -j DNAT --to ${container.address}`,
      ),
      '-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE',
      'COMMIT',
      '*filter',
      '-P FORWARD DROP',
      '-A FORWARD -o docker0 -m conntrack --ctstate DNAT,RELATED,ESTABLISHED -j ACCEPT',
      '-A FORWARD -i docker0 -j ACCEPT',
      'COMMIT\n',
    ];
    await this.host.run(['iptables-restore', '--noflush'], { input: rules.join('\n') });
    this.#engine.containers = [{ Id: 'server', Names: ['/server'], networks: [], Ports }];
    this.report('start');
    return container;
  }

  /** Sends Docker's event for the container, which itself goes on. */
  report(Action: 'start' | 'kill' | 'die'): void {
    this.#engine.containers = this.#engine.containers.map((each) => ({ ...each, running: Action !== 'die' }));
    this.#engine.emit({ Type: 'container', Action, Actor: { ID: 'server', Attributes: { signal: '15' } } });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#engine[Symbol.asyncDispose]();
  }
}

/** Sends each TCP client the namespace's name and the client's address. */
export async function serveTcp(on: Namespace, port: number): Promise<Server> {
  const server = createServer((socket) => {
    const client = socket.remoteAddress?.replace('::ffff:', '');
    socket.on('error', () => undefined).end(`${on.name} ${client}`);
  });
  inNamespace(on.netns, () => server.listen(port));
  await once(server, 'listening');
  return server.unref();
}

/** Replies to each datagram with the namespace's name and the sender's address, padded to the same length. */
export async function serveUdp(on: Namespace, port: number): Promise<Socket> {
  const socket = await bind(on, '0.0.0.0', port);
  socket.on('message', ({ length }, from) =>
    socket.send(`${on.name} ${from.address}`.padEnd(length), from.port, from.address),
  );
  return socket.unref();
}

/** The reply of `serveUdp`; null if none comes in time. */
export async function askUdp(
  socket: Socket,
  address: string,
  port: number,
  bytes = 1,
  timeoutMs = 500,
): Promise<string | null> {
  socket.send(Buffer.alloc(bytes), port, address);
  const [reply] = await once(socket, 'message', { signal: AbortSignal.timeout(timeoutMs) }).catch(() => []);
  return reply?.length >= bytes ? String(reply).trim() : null;
}

/** Debian's nginx on port 80 and sshd on port 22, with their files and logs in one directory. */
export class RealServers {
  readonly directory: string;

  constructor(directory: string) {
    this.directory = directory;
  }

  static async create(host: Host): Promise<RealServers> {
    const directory = join(host.directory, 'servers');
    const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(
      (name) => `${name}_temp_path tmp;`,
    );
    const server = `listen 80; root .; location = / { return 200 "${host.name} $remote_addr"; }`;
    mkdirSync(directory);
    writeFileSync(
      join(directory, 'nginx.conf'),
      `daemon off; user root; pid pid; events {} http { access_log nginx.log; ${temporary.join(' ')} server { ${server} } }`,
    );
    writeFileSync(join(directory, 'passwd'), 'root:x:0:0::/:/bin/sh\nsshd:x:99:99::/:/bin/false\n');
    writeFileSync(join(directory, 'large'), '');
    truncateSync(join(directory, 'large'), DOWNLOAD_BYTES);
    await run([`${SSH}/bin/ssh-keygen`, '-q', '-t', 'ed25519', '-N', '', '-f', join(directory, 'key')]);
    return new RealServers(directory);
  }

  /** For a shell that has the directory's `passwd` in /etc. nginx replaces it, and so gets its signals. */
  get script(): string {
    const { directory } = this;
    return `mkdir -p /run/sshd
      LD_LIBRARY_PATH=$(echo ${SSH}/lib/*-linux-gnu) ${SSH}/sbin/sshd -D -e -f /dev/null -o PidFile=none -h ${directory}/key 2>>${directory}/sshd.log &
      exec ${NGINX} -e stderr -p ${directory} -c nginx.conf`;
  }

  /** The options of `docker run` for `script`. `source` is the directory as Docker sees it. */
  dockerOptions(source: string = this.directory): readonly string[] {
    const files = [`--volume=${source}:${this.directory}`, `--volume=${source}/passwd:/etc/passwd`];
    return [...MOUNTS, ...files, '-p80:80', '-p22:22', '-p7000:7000/udp'];
  }

  /** Tries to log in as an unknown user, and resolves with the address that sshd has logged for that. */
  async loggedLogin(client: Namespace, address: string, port: number): Promise<string> {
    // sshd starts in the background, so it can be later than nginx.
    await this.#logged('sshd.log', /Server listening on (\S+)/);
    const user = `guest${process.hrtime.bigint()}`;
    const options = [
      'BatchMode=yes',
      'PubkeyAuthentication=no',
      'StrictHostKeyChecking=no',
      'UserKnownHostsFile=/dev/null',
    ].map((each) => `-o${each}`);
    await client.tryRun([
      `${SSH}/bin/ssh`,
      '-F',
      '/dev/null',
      ...options,
      '-p',
      `${port}`,
      `${user}@${address}`,
    ]);
    return await this.#logged('sshd.log', new RegExp(`Invalid user ${user} from (\\S+)`));
  }

  /** Resolves with the bytes that have arrived, and the address that nginx has logged. */
  async loggedDownload(client: Namespace, address: string): Promise<readonly [number, string]> {
    const id = process.hrtime.bigint();
    const bytes = await client.run(
      [
        'curl',
        '-sS',
        '--noproxy',
        '*',
        '-o',
        '/dev/null',
        '-w',
        '%{size_download}',
        `http://${address}/large?${id}`,
      ],
      { timeoutMs: 170_000 },
    );
    return [Number(bytes), await this.#logged('nginx.log', new RegExp(`^(\\S+) .*${id}`, 'm'))];
  }

  #logged(file: string, pattern: RegExp): Promise<string> {
    return eventually(
      `${pattern} in ${file}`,
      () => pattern.exec(readFileSync(join(this.directory, file), 'utf8'))?.[1],
    );
  }
}
