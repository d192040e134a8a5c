/**
 * A cluster of one build with many containers on four networks. Containers change on one host, and another host, which has
 * nothing to do with them, is observed. Docker is a stand-in. Further hosts announce their containers and then stop their
 * agents, because those would share this machine's cores.
 */
import { until } from '../support/eventually.ts';
import type { FakeContainer } from '../support/fakes/fake-engine.ts';
import type { Container, L2, Lab } from '../support/lab/lab.ts';
import { LightHost } from '../support/lab/light-containers.ts';
import { ALLOW_FROM, composeLabels } from '../support/samples/restricted.ts';
import { PATIENT } from './agents.ts';

const NETWORKS = 4;
/** The containers of each project. Those of `web` are the replicas of a service with an address. */
const ROLES = ['web', 'web', 'web', 'api', 'api', 'jobs', 'jobs', 'queue', 'search', 'db'];
/** As many as a host's slices hold, because each join takes long. */
const PROJECTS_PER_FURTHER_HOST = 100;
const ANNOUNCE_MS = 120_000;

export interface ClusterPlan {
  readonly lab: Lab;
  readonly executable: string;
  readonly isEnforced: boolean;
}

export class CrowdedCluster implements AsyncDisposable {
  readonly observed: LightHost;
  readonly changing: LightHost;
  readonly #plan: ClusterPlan;
  readonly #l2: L2;
  #hosts = 2;
  #projects = 0;

  private constructor(plan: ClusterPlan, l2: L2, changing: LightHost, observed: LightHost) {
    this.#plan = plan;
    this.#l2 = l2;
    this.changing = changing;
    this.observed = observed;
  }

  /** Each of the two hosts gets one project on each network. */
  static async start(plan: ClusterPlan): Promise<CrowdedCluster> {
    const l2 = await plan.lab.l2('lan');
    const changing = await createHost(plan, l2, 1);
    const cluster = new CrowdedCluster(plan, l2, changing, await createHost(plan, l2, 2));
    await changing.agent.init(['--iface=eth0']);
    const policy = plan.isEnforced ? ['--policy=enforce', '--allow-from=/client'] : [];
    for (let number = 0; number < NETWORKS; number++)
      await changing.agent.json(['network', 'create', `net${number}`, ...policy, ...PATIENT]);
    await cluster.#join(cluster.observed);
    for (const host of [changing, cluster.observed]) await cluster.#deploy(host, NETWORKS);
    return cluster;
  }

  async growTo(containers: number): Promise<void> {
    const projects = Math.ceil(containers / ROLES.length);
    while (this.#projects < projects) {
      const host = await createHost(this.#plan, this.#l2, ++this.#hosts);
      await using _engine = host.engine;
      await this.#join(host);
      await this.#deploy(host, Math.min(PROJECTS_PER_FURTHER_HOST, projects - this.#projects));
      await host.agent.stop();
    }
  }

  /** A container with a namespace on the observed host, which may reach all on the first network. */
  async startClient(): Promise<Container> {
    const { entry, namespace } = await this.observed.create('client', 'net0', {});
    this.observed.start(entry);
    return namespace;
  }

  /** A further container of the first project, for `toggle`. */
  describe(role: string, suffix: string): Promise<FakeContainer> {
    return describe(this.changing, 0, role, suffix);
  }

  /** Starts a container on the changing host, or removes it if it runs. */
  toggle(container: FakeContainer): void {
    const { engine } = this.changing;
    if (engine.containers.includes(container)) {
      engine.containers = engine.containers.filter((each) => each !== container);
      engine.emit({ Type: 'container', Action: 'destroy', Actor: { ID: container.Id } });
    } else this.changing.start(container);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const { engine } of [this.changing, this.observed]) await engine[Symbol.asyncDispose]();
  }

  async #join({ agent }: LightHost): Promise<void> {
    const voter = this.changing.agent;
    await agent.join(
      await voter.createToken(),
      [voter.host.address],
      ['--iface=eth0', '--learner', ...PATIENT],
    );
  }

  async #deploy(host: LightHost, projects: number): Promise<void> {
    const containers: FakeContainer[] = [];
    for (let done = 0; done < projects; done++) {
      const project = this.#projects++;
      const taken = Math.floor(done / NETWORKS) * ROLES.length;
      for (const [place, role] of ROLES.entries())
        containers.push(await describe(host, project, role, `${place}`, taken + place));
    }
    host.start(...containers);
    const last = `shop${this.#projects - 1}`;
    for (const name of [last, `${last}-web-0`]) {
      const isKnown = async (): Promise<boolean> =>
        (await this.observed.agent.ask('names', { name })).length > 0;
      await until(`${name} is known`, isKnown, ANNOUNCE_MS);
    }
  }
}

async function createHost({ lab, executable }: ClusterPlan, l2: L2, number: number): Promise<LightHost> {
  const host = await LightHost.on(lab, await lab.host(`h${number}`, { l2, address: `10.99.1.${number}/24` }));
  host.agent.executable = executable;
  return host;
}

async function describe(
  host: LightHost,
  number: number,
  role: string,
  suffix: string,
  placeInSlice?: number,
): Promise<FakeContainer> {
  const project = `shop${number}`;
  const labels = composeLabels(project, role, suffix.startsWith('run-'));
  if (role === 'web') labels['io.tsflannel.service'] = project;
  if (role === 'db') labels[ALLOW_FROM] = 'api:5432';
  const { entry, link } = await host.describe(
    `${project}-${role}-${suffix}`,
    `net${number % NETWORKS}`,
    labels,
  );
  if (placeInSlice === undefined) return entry;
  return { ...entry, address: link.gateway.replace(/\d+\/\d+$/, `${placeInSlice + 2}`) };
}
