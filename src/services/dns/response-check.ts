/** Gathers the facts for dropped-responses.ts, and keeps its result for as long as they are unchanged. */
import type { Problem } from '../../api/status.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { readAllResolvers, readDaemonResolvers } from '../../runtime/containers/resolver-settings.ts';
import type { EngineWatcher } from '../../runtime/engine/engine-watcher.ts';
import type { LocalContainer } from '../catalog/local/local-container.ts';
import { droppedResponses, type ResponseFacts } from './dropped-responses.ts';

/** What the check needs to know of the host's network. */
export interface ResponseHost {
  readonly rules: ResponseFacts['rules'];
  readonly address: () => Ip | null;
}

export interface ResponseCheckOptions extends ResponseHost {
  readonly root: string;
  readonly engine: Pick<EngineWatcher, 'runtime' | 'state'>;
  /** Whether Docker sends queries for the host's resolvers from the host's network namespace. */
  readonly forwardsFromHost: () => boolean;
}

export class ResponseCheck {
  readonly #options: ResponseCheckOptions;
  #last: { readonly inputs: readonly unknown[]; readonly problem: Problem | null } | null = null;

  constructor(options: ResponseCheckOptions) {
    this.#options = options;
  }

  /**
   * The problem if DNS responses to these clients are dropped. The result is cached, so pass the same array
   * while the containers are unchanged.
   */
  problemOf(clients: readonly LocalContainer[]): Problem | null {
    const { rules, forwardsFromHost } = this.#options;
    const inputs = [clients, rules(4), rules(6), forwardsFromHost()];
    if (!this.#last?.inputs.every((input, at) => input === inputs[at]))
      this.#last = {
        inputs,
        problem: clients.length === 0 ? null : droppedResponses(clients, this.#facts()),
      };
    return this.#last?.problem ?? null;
  }

  #facts(): ResponseFacts {
    const { root, engine, rules, address, forwardsFromHost } = this.#options;
    // Every Docker version sends queries for the DNS servers in daemon.json from the container's network namespace.
    const ofDaemon = readDaemonResolvers(root);
    return {
      rules,
      networks: engine.state?.networks ?? [],
      resolvers: [...ofDaemon, ...readAllResolvers(root)],
      forwardedFrom: forwardsFromHost() && ofDaemon.length === 0 ? address() : null,
      hasDnsOnBridges: engine.runtime.hasDnsOnBridges,
    };
  }
}
