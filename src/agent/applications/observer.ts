/** Everything that an agent holds while somebody looks at the applications, here or on another host. */
import type { Applications } from '../../api/applications.ts';
import type { ContainerReport, FlowReport } from '../../cluster/queries/reports.ts';
import type { Replica } from '../../cluster/replica.ts';
import { OnDemand } from '../../lib/on-demand.ts';
import type { RunningAgent } from '../operations/operation.ts';
import { rateLimit } from '../operations/queries/rate-limit.ts';
import { FlowReader } from './flow-reader.ts';
import { ApplicationSurvey } from './survey.ts';

export class Observer implements Disposable {
  readonly #containers: RunningAgent['containers'];
  /** These two end on their own. Other requests would keep them, and their old results would pass for recent ones. */
  readonly #flows: OnDemand<FlowReader>;
  readonly #survey: OnDemand<ApplicationSurvey>;
  readonly #admitLearner = rateLimit({ burst: 50, intervalMs: 20 });
  /** The surveys under way, by whether they include connections. */
  readonly #running = new Map<boolean, Promise<Applications>>();

  constructor(agent: RunningAgent, idleMs: number) {
    this.#containers = agent.containers;
    this.#flows = new OnDemand(async () => new FlowReader(agent), idleMs);
    this.#survey = new OnDemand(async () => new ApplicationSurvey(agent), idleMs);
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

  /** This host's containers, as far as a host with this role may know them. Throws TsflannelError. */
  containers(role: 'voter' | 'learner', known: string | null): ContainerReport {
    if (role === 'learner') this.#admitLearner();
    return this.#containers.report(role, known);
  }

  async flows(max: number): Promise<FlowReport> {
    return await (await this.#flows.get()).report(max);
  }

  [Symbol.dispose](): void {
    void this.#flows.close();
    void this.#survey.close();
  }
}
