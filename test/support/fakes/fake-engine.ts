/**
 * A Docker engine for unit tests: an HTTP server on a unix socket that answers from fields that the
 * test sets. It creates and removes networks, and runs no containers.
 */

import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { eventually } from '../eventually.ts';

export interface FakeNetwork {
  readonly Id: string;
  readonly Name: string;
  readonly Driver: string;
  readonly [field: string]: unknown;
}

export interface FakeContainer {
  readonly Id: string;
  readonly Names: readonly string[];
  /** The ids of the container's networks. */
  readonly networks: readonly string[];
  readonly Image?: string;
  readonly running?: boolean;
  /** Replaces the state in the list. */
  readonly State?: string;
  readonly Status?: string;
  readonly NetworkMode?: string;
  /** The container's address on each of its networks. */
  readonly address?: string;
  /** Replaces `address` on these networks, by their ids. */
  readonly addresses?: Readonly<Record<string, string>>;
  readonly mac?: string;
  /** The id of each of its endpoints. */
  readonly EndpointID?: string;
  readonly pid?: number;
  readonly aliases?: readonly string[];
  /** Further aliases, by the name of their network. */
  readonly aliasesOn?: Readonly<Record<string, readonly string[]>>;
  readonly Ports?: readonly object[];
  readonly Labels?: Readonly<Record<string, string>>;
  /** Further fields of its inspection. */
  readonly inspection?: {
    readonly State?: object;
    readonly Config?: object;
    readonly [field: string]: unknown;
  };
}

export const PODMAN_VERSION = {
  Components: [{ Name: 'Podman Engine', Version: '5.4.2' }],
  Version: '5.4.2',
  ApiVersion: '1.41',
};

export class FakeEngine implements AsyncDisposable {
  /** The volumes' documents, by paths such as `/volumes/data`. */
  readonly volumes = new Map<string, object>();
  readonly directory: string = mkdtempSync(join(tmpdir(), 'fake-engine-'));
  readonly socket: string = join(this.directory, 'docker.sock');
  version: unknown = { Version: '20.10.24+dfsg1', ApiVersion: '1.41', MinAPIVersion: '1.12' };
  info: unknown = {};
  networks: FakeNetwork[] = [];
  containers: FakeContainer[] = [];
  images: { readonly RepoTags: readonly string[] | null }[] = [];
  /** Handlers that replace the usual answers, by request path without the API version. */
  readonly answers: Map<string, (response: ServerResponse) => void> = new Map();
  readonly requests: { readonly method: string; readonly path: string; readonly body: string }[] = [];
  /** How many connections the engine has accepted. */
  connections = 0;
  /** Called when a request has created or removed a network. */
  protected onNetwork: (action: 'create' | 'destroy', network: FakeNetwork) => void = () => undefined;
  readonly #created = new Map<string, number>();
  readonly #listeners = new Set<ServerResponse>();
  readonly #server = createServer((request, response) => void this.#answer(request, response));

  constructor() {
    // An engine leaves idle connections open, minutes at least.
    this.#server.keepAliveTimeout = 0;
    this.#server.on('connection', () => void this.connections++);
  }

  static async start(): Promise<FakeEngine> {
    const engine = new FakeEngine();
    await engine.listen();
    return engine;
  }

  async listen(): Promise<void> {
    await new Promise<void>((resolve) => this.#server.listen(this.socket, resolve));
  }

  get isListening(): boolean {
    return this.#server.listening;
  }

  /** Starts a container with the label of a service, once the agent has created its network. */
  async runReplica(service: string, network: string, address: string): Promise<void> {
    const { Id } = await eventually(`the network ${network}`, () =>
      this.networks.find(({ Name }) => Name === network),
    );
    const name = `${service}-${this.containers.length + 1}`;
    const Labels = { 'io.tsflannel.service': service };
    this.containers = [
      ...this.containers,
      { Id: name, Names: [`/${name}`], networks: [Id], address, Labels },
    ];
    this.emit({ Type: 'container', Action: 'start' });
  }

  emit(event: object): void {
    for (const listener of this.#listeners) listener.write(`${JSON.stringify(event)}\n`);
  }

  /** Ends the engine; `listen` starts it again. */
  async stop(): Promise<void> {
    await new Promise<void>((resolve) => {
      this.#server.close(() => resolve());
      this.hangUp();
    });
    this.#listeners.clear();
  }

  /** Closes all connections but still accepts new ones, like a stopping engine whose socket systemd holds. */
  hangUp(): void {
    this.#server.closeAllConnections();
  }

  /** Closes idle connections but keeps sending events, like Docker 23 or later while it stops. */
  closeIdle(): void {
    this.#server.closeIdleConnections();
  }

  endEvents(): void {
    for (const listener of this.#listeners) listener.end();
  }

  /** Holds back the answers at a path until the returned function is called. */
  hold(path: string): () => void {
    const held: (() => void)[] = [];
    this.answers.set(path, (response) => {
      held.push(() => this.#route('GET', path, new URLSearchParams(), response));
    });
    return () => {
      this.answers.delete(path);
      for (const answer of held) answer();
    };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#server.listening) await this.stop();
    rmSync(this.directory, { recursive: true, force: true });
  }

  /** The key under which a container lists its network. */
  protected endpointName(networkId: string): string {
    return networkId;
  }

  async #answer(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const chunks: Uint8Array[] = [];
    for await (const chunk of request) chunks.push(chunk);
    const { method = '', url = '' } = request;
    this.requests.push({ method, path: url, body: Buffer.concat(chunks).toString() });
    const { pathname, searchParams } = new URL(url, 'http://docker');
    const path = pathname.replace(/^\/v[\d.]+(?=\/)/, '');
    const instead = this.answers.get(path);
    if (instead !== undefined) instead(response);
    else this.#route(method, path, searchParams, response);
  }

  #route(method: string, path: string, query: URLSearchParams, response: ServerResponse): void {
    const json = (status: number, document: unknown): void => {
      response.writeHead(status, { 'content-type': 'application/json' });
      response.end(JSON.stringify(document));
    };
    const body = this.requests.at(-1)?.body ?? '';
    if (path === '/version') json(200, this.version);
    else if (path === '/info') json(200, this.info);
    else if (this.volumes.has(path)) json(200, this.volumes.get(path));
    else if (path === '/images/json') json(200, this.images);
    else if (path === '/networks') json(200, this.networks);
    else if (path === '/containers/json') json(200, this.#containers(query.get('all') === '1'));
    else if (/^\/containers\/[^/]+\/json$/.test(path)) json(...this.#inspect(path.split('/')[2]));
    else if (path === '/networks/create') json(201, this.#create(JSON.parse(body)));
    else if (method === 'DELETE') json(200, this.#remove(path.split('/').at(-1)));
    else if (path.startsWith('/networks/')) json(...this.#inspectNetwork(path.split('/')[2]));
    else if (path === '/events') this.#listen(response);
    else json(404, { message: `page not found: ${method} ${path}` });
  }

  #containers(all: boolean): unknown {
    return this.containers
      .filter(({ running = true }) => all || running)
      .map(
        ({
          Id,
          Names,
          Image,
          Ports,
          State,
          Status,
          NetworkMode,
          EndpointID,
          networks,
          address = '',
          addresses = {},
          Labels = {},
          running = true,
        }) => ({
          State: State ?? (running ? 'running' : 'exited'),
          Status,
          HostConfig: { NetworkMode },
          Id,
          Names,
          Image,
          Ports,
          Labels,
          NetworkSettings: {
            Networks: Object.fromEntries(
              networks.map((id) => [
                this.endpointName(id),
                { NetworkID: id, EndpointID, IPAddress: running ? (addresses[id] ?? address) : '' },
              ]),
            ),
          },
        }),
      );
  }

  #inspect(id: string | undefined): readonly [status: number, document: unknown] {
    const container = this.containers.find(({ Id }) => Id === id);
    if (container === undefined) return [404, { message: 'no such container' }];
    const { networks, aliases = [], address = '', addresses = {}, running = true, mac, pid } = container;
    const endpointOn = (network: string): object => ({
      NetworkID: network,
      Aliases: [...aliases, ...(container.aliasesOn?.[this.endpointName(network)] ?? [])],
      MacAddress: mac,
      IPAddress: running ? (addresses[network] ?? address) : '',
    });
    const Networks = Object.fromEntries(
      networks.map((network) => [this.endpointName(network), endpointOn(network)]),
    );
    const { Labels, inspection } = container;
    const State = { Status: running ? 'running' : 'exited', Pid: pid, ...inspection?.State };
    const Config = { Labels, ...inspection?.Config };
    return [200, { ...inspection, State, Config, NetworkSettings: { Networks } }];
  }

  #inspectNetwork(id: string | undefined): readonly [status: number, document: unknown] {
    const network = this.networks.find(({ Id }) => Id === id);
    return network === undefined ? [404, { message: 'no such network' }] : [200, network];
  }

  #create(spec: Omit<FakeNetwork, 'Id'> & { readonly Name: string; readonly Driver: string }): unknown {
    // As in Docker, a network that is created again gets another id.
    const count = this.#created.get(spec.Name) ?? 0;
    this.#created.set(spec.Name, count + 1);
    const network = { Id: `id-of-${spec.Name}${count === 0 ? '' : `-${count}`}`, ...spec };
    this.networks.push(network);
    this.onNetwork('create', network);
    return { Id: network.Id };
  }

  #remove(id: string | undefined): unknown {
    const removed = this.networks.find(({ Id }) => Id === id);
    this.networks = this.networks.filter(({ Id }) => Id !== id);
    if (removed !== undefined) this.onNetwork('destroy', removed);
    return {};
  }

  #listen(response: ServerResponse): void {
    response.writeHead(200, { 'content-type': 'application/json' });
    response.flushHeaders();
    this.#listeners.add(response);
    response.once('close', () => this.#listeners.delete(response));
  }
}
