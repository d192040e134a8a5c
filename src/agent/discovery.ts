/**
 * Discovery for proxies: announces the labels of this host's containers, and serves a Docker API for each network that shares
 * labels. It uses local state, so it works without a quorum. The agent loads it when the first such network appears.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { problem } from '../api/problems/catalogue.ts';
import type { Problem } from '../api/status.ts';
import { type NamedNetwork, sharesLabels } from '../cluster/state/named-network.ts';
import { allowedGroups, roomFor } from '../cluster/state/shared-labels.ts';
import { deadline, untilAborted, waitFor } from '../lib/deadline.ts';
import { messageOf, TsflannelError } from '../lib/errors.ts';
import { type HttpServer, serveHttp } from '../lib/http-server.ts';
import { Worker } from '../lib/worker.ts';
import { ApiServer } from '../services/discovery/api-server.ts';
import { containersOf } from '../services/discovery/documents.ts';
import { openSocket, removeSocket } from '../services/discovery/listening-socket.ts';
import { ownGroups } from '../services/discovery/own-groups.ts';
import type { RunningAgent } from './operations/operation.ts';

/** How long the first requests wait for the newest state of the log and for Docker. An older list could lack routes. */
const CATCH_UP_MS = 2_000;
const ATTEMPT_MS = 10_000;
const PAUSE_MS = 250;
const DRAIN_MS = 1_000;

export class Discovery implements AsyncDisposable {
  readonly #agent: RunningAgent;
  readonly #informed: Promise<void>;
  /** By the name of the network. */
  readonly #servers = new Map<string, { readonly api: ApiServer; readonly http: HttpServer }>();
  readonly #listener: Worker;
  readonly #announcer: Worker;
  /** Null before Docker has been read. Until then the log tells this host's containers. */
  #own: ReturnType<typeof ownGroups> | null = null;
  #inputs: readonly unknown[] = [];
  #requestedAtMs = 0;

  /** `caughtUp` resolves when the agent has read the log and Docker. */
  constructor(agent: RunningAgent, runDir: string, caughtUp: Promise<void>) {
    const onError = (error: unknown): void => agent.log.warn('discovery-failed', messageOf(error));
    this.#agent = agent;
    this.#listener = new Worker({ run: () => this.#listen(runDir), onError });
    this.#announcer = new Worker({ run: (signal) => this.#announce(signal), onError });
    this.#informed = untilAborted(caughtUp, deadline(CATCH_UP_MS)).then(() => this.follow());
  }

  get problems(): readonly Problem[] {
    const [{ error }, containers = []] = [this.#listener, this.#own?.leftOut];
    const leftOut = containers.length > 0 ? [problem('labels-not-shared', { containers })] : [];
    return leftOut.concat(error ? problem('discovery-unavailable', { reason: messageOf(error) }) : []);
  }

  /** To be called when the log, the paths or the containers may have changed. Resolves when the sockets are up to date. */
  follow(): Promise<void> {
    return this.#listener.finish();
  }

  /** Leaves the sockets to the next agent. Clients may finish first: Traefik drops a container that it cannot inspect. */
  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#listener.close(), this.#announcer.close()]);
    await waitFor(() => performance.now() - this.#requestedAtMs >= PAUSE_MS, DRAIN_MS);
    await Promise.all([...this.#servers.values()].map(({ http }) => http.close()));
  }

  async #listen(runDir: string): Promise<void> {
    // The data plane's snapshot is never older than the replica's state.
    const networks = this.#agent.dataPlane.snapshot?.networks?.list.filter(sharesLabels) ?? [];
    for (const [name, { http }] of this.#servers) {
      if (networks.some((network) => network.name === name)) continue;
      this.#servers.delete(name);
      await http.close();
      removeSocket(runDir, name);
    }
    const missing = networks.filter(({ name }) => !this.#servers.has(name));
    const opened = await Promise.allSettled(missing.map((network) => this.#serve(runDir, network)));
    this.#update(networks);
    this.#announcer.wake();
    for (const result of opened) if (result.status === 'rejected') throw result.reason;
  }

  async #serve(runDir: string, network: NamedNetwork): Promise<void> {
    const api = new ApiServer();
    const at = { fd: openSocket(runDir, network.name), exclusive: true };
    const http = await serveHttp(at, (request, response) => {
      this.#requestedAtMs = performance.now();
      // No Docker client pipelines its requests, of which one packet could hold thousands.
      if (response.socket === null) request.socket.destroy();
      else void this.#informed.then(() => api.handle(request, response));
    });
    this.#servers.set(network.name, { api, http });
    this.#inputs = [];
  }

  #update(networks: readonly NamedNetwork[]): void {
    const { nodeId, names, engine, dataPlane, replica, lastState } = this.#agent;
    const [state, down] = [replica?.state ?? lastState, dataPlane.downPeers];
    if (!names || !state) return;
    const settings = JSON.stringify([networks, ...down]);
    const inputs = [state.labels, state.members, names.containers, engine.containers, settings];
    if (inputs.every((input, place) => input === this.#inputs[place])) return;
    this.#inputs = inputs;
    // Containers that were inspected before a network shared labels lack them.
    const lacksLabels = engine.containers.some(({ details }) => details && details.labels === undefined);
    if (lacksLabels && networks.length > 0) void engine.refresh().then(() => this.follow());
    // While Docker does not respond, its containers may run on.
    else if (engine.state !== null || names.hasNoContainers)
      this.#own = ownGroups(names.containers, engine.containers, networks, roomFor(state.labels, nodeId));
    const own = this.#own && allowedGroups({ ...state, networks }, nodeId, this.#own.groups);
    const containers = [...state.members.values()].flatMap(({ nodeId: id, name }) =>
      down.has(id) ? [] : containersOf((id === nodeId && own) || state.labels.get(id) || [], name),
    );
    for (const network of networks)
      this.#servers.get(network.name)?.api.update(
        network,
        containers.filter((each) => each.network === network.id),
      );
  }

  async #announce(signal: AbortSignal): Promise<void> {
    const { nodeId, replica } = this.#agent;
    if (!replica?.state || this.#own === null) return;
    const groups = allowedGroups(replica.state, nodeId, this.#own.groups);
    if (isDeepStrictEqual(groups, replica.state.labels.get(nodeId) ?? [])) return;
    const proposal = { kind: 'set-labels', nodeId, groups } as const;
    const { result } = await replica.propose(proposal, deadline(ATTEMPT_MS, signal));
    if (result.kind === 'refused') throw new TsflannelError(result.refusal);
    await delay(PAUSE_MS, undefined, { signal });
  }
}
