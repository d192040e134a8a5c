/** Everything that an agent holds while somebody looks at the applications, here or on another host. */
import { TokenBucket } from '../../../raft/token-bucket.ts';
import type { Applications } from '../../api/applications.ts';
import type { Replica } from '../../cluster/replica.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { OnDemand } from '../../lib/on-demand.ts';
import type { RunningAgent } from '../operations/operation.ts';
import { rateLimited } from '../operations/queries/host-view.ts';
import { ContainerReader } from './container-reader.ts';
import { FlowReader } from './flow-reader.ts';
import { type ApplicationQuery, Survey } from './survey.ts';

/** The rate limit for all learners together. */
const LEARNER_RATE = { burst: 50, intervalMs: 20 } as const;

export class Observer implements Disposable {
  readonly #containers: ContainerReader;
  /** These two end on their own. Other requests would keep them, and their old results would pass for recent ones. */
  readonly #flows: OnDemand<FlowReader>;
  readonly #survey: OnDemand<Survey>;
  readonly #learners = new TokenBucket(LEARNER_RATE);
  /** The surveys under way, by whether they include connections. */
  readonly #running = new Map<boolean, Promise<Applications>>();

  constructor(agent: RunningAgent, idleMs: number) {
    this.#containers = new ContainerReader(agent);
    this.#flows = new OnDemand(async () => new FlowReader(agent), idleMs);
    this.#survey = new OnDemand(async () => new Survey(agent, (query) => this.respond(query)), idleMs);
  }

  /** Throws TsflannelError. */
  applications(replica: Replica, withConnections: boolean): Promise<Applications> {
    const running =
      this.#running.get(withConnections) ??
      this.#survey
        .get()
        .then((survey) => survey.applications(replica, withConnections))
        .finally(() => this.#running.delete(withConnections));
    this.#running.set(withConnections, running);
    return running;
  }

  /** Reports on this host. The RPC server lets only voters send other queries than `containers`. Throws TsflannelError. */
  async respond(query: ApplicationQuery): Promise<object> {
    if (query.method === 'flows') return await (await this.#flows.get()).report(query.max);
    if (query.method === 'all-containers') return this.#containers.report('voter', query.known);
    if (!this.#learners.tryTake(performance.now())) throw new TsflannelError(rateLimited());
    return this.#containers.report('learner', query.known);
  }

  [Symbol.dispose](): void {
    void this.#flows.close();
    void this.#survey.close();
  }
}
