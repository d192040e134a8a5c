/** What agents connect to in place of an API server: TLS, a token check and injected faults, in front of any backend. */
import { once } from 'node:events';
import type { IncomingMessage, RequestListener, ServerResponse } from 'node:http';
import { createServer, type Server } from 'node:https';
import {
  type AddressInfo,
  createServer as createTcpServer,
  type Socket,
  type Server as TcpServer,
} from 'node:net';
import type { TLSSocket } from 'node:tls';
import { inNamespace } from '../lab/in-namespace.ts';
import type { Namespace } from '../lab/namespace.ts';
import { createTestAuthority, type TestAuthority } from '../samples/certificates.ts';
import { sendError } from './stand-in.ts';

export type RequestKind = 'list' | 'next-page' | 'watch' | 'patch' | 'pod';
/** Responds in place of the backend, or changes the request and calls `pass`. */
export type Fault = (response: ServerResponse, request: IncomingMessage, pass: () => void) => void;

export class ApiGateway implements AsyncDisposable {
  /** Its client certificates are accepted like the token. */
  readonly authority: TestAuthority;
  token = 'first-token';
  faults: Partial<Record<RequestKind, Fault>> = {};
  /** The requests that were authenticated. */
  readonly requests: RequestKind[] = [];
  readonly #https: Server = createServer({ requestCert: true, rejectUnauthorized: false });
  readonly #listeners: TcpServer[] = [];
  readonly #sockets = new Set<Socket>();
  #port = 0;
  #isDown = false;

  static async start(backend: RequestListener, authority?: TestAuthority): Promise<ApiGateway> {
    const gateway = new ApiGateway(authority ?? (await createTestAuthority()), backend);
    const { key, cert } = await gateway.authority.issue('localhost');
    gateway.#https.setSecureContext({ key, cert, ca: gateway.authority.cert });
    gateway.#port = await gateway.#listen((listener) => listener.listen(0, '127.0.0.1'));
    return gateway;
  }

  private constructor(authority: TestAuthority, backend: RequestListener) {
    this.authority = authority;
    this.#https.on('request', (request, response) => {
      const hasToken = request.headers.authorization === `Bearer ${this.token}`;
      if (!hasToken && !(request.socket as TLSSocket).authorized)
        return sendError(response, 401, 'Unauthorized');
      const kind = kindOf(request);
      const pass = (): void => backend(request, response);
      this.requests.push(kind);
      (this.faults[kind] ?? pass)(response, request, pass);
    });
  }

  /** The port on the loopback interface. The certificate is for `localhost`. */
  get port(): number {
    return this.#port;
  }

  /** Also listens on a host of a lab, and returns the URL there. */
  async exposeOn(host: Namespace, ip: string): Promise<string> {
    // Without an address to look up, `listen` creates the socket at once.
    const port = await this.#listen((listener) => inNamespace(host.netns, () => listener.listen(0)));
    return `https://${ip}:${port}`;
  }

  kubeconfig(
    server: string = `https://127.0.0.1:${this.#port}`,
    user: string = `token: ${this.token}`,
  ): string {
    return `current-context: lab
contexts:
- name: lab
  context: { cluster: lab, user: agent }
clusters:
- name: lab
  cluster:
    server: ${server}
    tls-server-name: localhost
    certificate-authority-data: ${btoa(this.authority.cert)}
users:
- name: agent
  user: { ${user} }
`;
  }

  count(kind: RequestKind): number {
    return this.requests.filter((each) => each === kind).length;
  }

  /** While the gateway is down, it closes every connection. */
  setDown(isDown: boolean): void {
    this.#isDown = isDown;
    if (isDown) this.disconnect();
  }

  disconnect(): void {
    for (const socket of this.#sockets) socket.destroy();
  }

  /** Ends the watches, and lets the next watch ask for a version that the backend no longer has. */
  expireWatch(): void {
    this.faults.watch = (_, request, pass) => {
      delete this.faults.watch;
      request.url = request.url?.replace(/resourceVersion=\d+/, 'resourceVersion=1');
      pass();
    };
    this.disconnect();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.setDown(true);
    for (const listener of this.#listeners) listener.close();
  }

  async #listen(listen: (listener: TcpServer) => void): Promise<number> {
    const listener = createTcpServer((socket) => {
      this.#sockets.add(socket.on('close', () => this.#sockets.delete(socket)));
      if (this.#isDown) socket.destroy();
      else this.#https.emit('connection', socket);
    });
    this.#listeners.push(listener);
    listen(listener);
    await once(listener, 'listening');
    return (listener.address() as AddressInfo).port;
  }
}

function kindOf({ method, url = '' }: IncomingMessage): RequestKind {
  if (method === 'PATCH') return 'patch';
  if (url.includes('/pods/')) return 'pod';
  if (url.includes('watch=')) return 'watch';
  return url.includes('continue=') ? 'next-page' : 'list';
}
