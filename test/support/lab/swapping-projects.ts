/** Three projects with a container on each of two learners of an enforced network. Two of them swap their addresses. */
import { randomBytes } from 'node:crypto';
import { expect } from 'vitest';
import { passes } from '../eventually.ts';
import { composeLabels } from '../samples/restricted.ts';
import { byName, routed } from './cluster.ts';
import type { Host, Lab } from './lab.ts';
import { type LightContainer, LightHost } from './light-containers.ts';
import { allTraffic, serve, surprises, type Trial } from './reachability.ts';

export const PROJECTS = ['steady', 'shop', 'blog'] as const;
type Project = (typeof PROJECTS)[number];

export class SwappingProjects implements AsyncDisposable {
  readonly voter: LightHost;
  readonly learners: readonly [LightHost, LightHost];
  readonly #containers = new Map<string, LightContainer>();

  /** The first host is the only voter, and gets `initOptions`. */
  static async on(
    lab: Lab,
    [a, b, c]: readonly [Host, Host, Host],
    initOptions: readonly string[] = [],
  ): Promise<SwappingProjects> {
    const voter = await LightHost.on(lab, a);
    const site = new SwappingProjects(voter, [await LightHost.on(lab, b), await LightHost.on(lab, c)]);
    const { token } = await voter.agent.init(initOptions);
    for (const { agent } of site.learners) await agent.join(token, [a.address], ['--learner']);
    await routed([voter, ...site.learners].map(({ agent }) => agent));
    await voter.agent.json(['network', 'create', 'web', '--policy', 'enforce', '--timeout=120s']);
    await Promise.all(site.learners.map((learner) => site.#deploy(learner)));
    await site.connects(PROJECTS);
    return site;
  }

  private constructor(voter: LightHost, learners: readonly [LightHost, LightHost]) {
    this.voter = voter;
    this.learners = learners;
  }

  container(project: Project, learner: LightHost): LightContainer {
    return byName([...this.#containers])(nameOf(project, learner));
  }

  /** Replaces the containers of `shop` and `blog`, which get each other's address. */
  async swap(learners: readonly LightHost[] = this.learners): Promise<void> {
    const swaps = learners.map(async (learner) => {
      const shop = this.container('shop', learner);
      const blog = this.container('blog', learner);
      const { engine } = learner;
      engine.containers = [this.container('steady', learner).entry];
      for (const { entry } of [shop, blog])
        engine.emit({ Type: 'container', Action: 'destroy', Actor: { ID: entry.Id } });
      const moved = [await move(shop, blog.address), await move(blog, shop.address)];
      // Real containers would have new ports, which makes the agent renew these entries.
      await learner.agent.host.ip('neighbour flush to 10.6.0.0/16');
      for (const container of moved) this.#containers.set(container.name, container);
      learner.start(...moved.map(({ entry }) => entry));
    });
    await Promise.all(swaps);
  }

  /** Resolves when exactly these projects work across the hosts. No packet may cross into another one meanwhile. */
  async connects(working: readonly Project[]): Promise<void> {
    const forbidden = this.#trials((client, server) => client !== server, false);
    const cut = this.#trials((client, server) => client === server && !working.includes(client), false);
    const permitted = this.#trials((client, server) => client === server && working.includes(client), true);
    const leaks: string[] = [];
    let isDone = false;
    const watch = async (): Promise<void> => {
      while (!isDone) leaks.push(...(await surprises(forbidden)));
    };
    const watching = watch();
    try {
      // TCP repeats what is dropped until the rules are ready.
      const overTcp = permitted.filter(({ traffic }) => traffic === '80/tcp');
      await passes('the projects work', async () => expect(await surprises(overTcp)).toEqual([]));
      expect(await surprises([...permitted, ...cut, ...forbidden])).toEqual([]);
    } finally {
      isDone = true;
      await watching;
      expect(new Set(leaks)).toEqual(new Set());
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const { engine } of [this.voter, ...this.learners]) await engine[Symbol.asyncDispose]();
  }

  async #deploy(learner: LightHost): Promise<void> {
    for (const project of PROJECTS) {
      const container = await learner.create(nameOf(project, learner), 'web', composeLabels(project, 'app'));
      await serve(container.namespace);
      this.#containers.set(container.name, container);
      learner.start(container.entry);
    }
  }

  #trials(selects: (client: Project, server: Project) => boolean, isPassing: boolean): readonly Trial[] {
    const [b, c] = this.learners;
    return PROJECTS.flatMap((client) =>
      PROJECTS.filter((server) => selects(client, server)).flatMap((server) =>
        allTraffic(this.container(client, b), this.container(server, c), isPassing),
      ),
    );
  }
}

function nameOf(project: Project, { agent }: LightHost): string {
  return `${project}-${agent.host.name}`;
}

async function move(container: LightContainer, address: string): Promise<LightContainer> {
  await container.namespace.configure([
    `address delete ${container.address}/16 dev eth0`,
    `address add ${address}/16 dev eth0`,
    `route replace default via ${address.replace(/\d+$/, '1')}`,
  ]);
  return {
    ...container,
    address,
    entry: { ...container.entry, Id: randomBytes(32).toString('hex'), address },
  };
}
