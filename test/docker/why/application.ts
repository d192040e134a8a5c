/** A generated layout while it runs: its Compose files, which advice and faults change, and its real connections. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'vitest';
import { allAddressesOf } from '../../../src/diagnose/why/gathered-facts.ts';
import { groupBy } from '../../../src/lib/collections/group-by.ts';
import type { GuideHost } from '../../support/docker/compose-guide.ts';
import { passes } from '../../support/eventually.ts';
import type { Named } from '../../support/lab/cluster.ts';
import {
  type ComposeFile,
  type ComposeService,
  composeFile,
  containerOf,
  type Layout,
  PORT,
} from './layout.ts';
import { nameOf, type Question, type Running } from './questions.ts';

const INSPECTION = '{{.Name}} {{slice .Id 0 12}} {{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}';

export class Application {
  readonly layout: Layout;
  readonly host: Named<GuideHost>;
  containers: readonly Running[] = [];
  /** The named networks to remove at the end. */
  readonly networks: Set<string>;
  readonly #hosts: readonly string[];
  /** By host and project. */
  readonly #files = new Map<string, ComposeFile>();

  constructor(host: Named<GuideHost>, layout: Layout, hosts: readonly string[]) {
    this.host = host;
    this.layout = layout;
    this.networks = new Set(layout.networks.map(({ name }) => name));
    this.#hosts = hosts;
  }

  async start(): Promise<void> {
    for (const { name, isInternal, options } of this.layout.networks) {
      const all = [`--internal=${isInternal}`, ...options, '--timeout=60s'];
      await this.host('a').agent.json(['network', 'create', name, ...all]);
    }
    await Promise.all(this.#hosts.map((on) => this.#startOn(on)));
    await this.settle();
  }

  async remove(): Promise<void> {
    const prune = 'docker network prune --force --filter label=com.docker.compose.project';
    const line = `docker ps -aq | xargs -r docker rm -f; ${prune}`;
    await Promise.all(this.#hosts.map((on) => this.host(on).shell(line)));
    for (const network of this.networks)
      await this.host('a').agent.ask('networkRemove', { network, yes: true });
  }

  file(on: string, project: string): ComposeFile {
    const file = this.#files.get(`${on} ${project}`);
    if (file === undefined) throw new Error(`${on} has no project ${project}`);
    return file;
  }

  /** The entry in its compose.yaml. */
  settingsOf({ host, service }: Running): ComposeService {
    const settings = this.file(host, service.project).services[service.name];
    if (settings === undefined) throw new Error(`${host} has no service ${service.name}`);
    return settings;
  }

  /** Applies a project's compose.yaml. */
  async up(on: string, project: string, options = '--force-recreate'): Promise<void> {
    const { agent, shell } = this.host(on);
    writeFileSync(join(agent.host.directory, 'compose.yaml'), JSON.stringify(this.file(on, project)));
    await shell(`docker compose --project-name ${project} up --detach ${options}`);
  }

  /** Reads the containers again, and waits until all agents know them. */
  async settle(): Promise<void> {
    const { agent } = this.host('a');
    this.containers = (await Promise.all(this.#hosts.map((on) => this.#inspect(on)))).flat();
    const describe = (id: string | null, addresses: readonly string[]): string =>
      [id, ...addresses.toSorted()].join(' ');
    await passes('the agents know all addresses', async () => {
      const { containers } = await agent.ask('applications', { withConnections: false });
      const known = containers.map((container) => describe(container.id, allAddressesOf(container)));
      expect(known.sort()).toEqual(
        this.containers.map(({ id, addresses }) => describe(id, addresses)).sort(),
      );
    });
    // An empty update returns when all hosts have applied the log.
    for (const _ of ['announced', 'applied'])
      for (const network of this.networks) await agent.ask('networkUpdate', { network });
    for (const on of this.#hosts) await this.host(on).agent.ask('names', { name: null });
  }

  /** Waits until host a sees another host in this state, and sees its paths likewise. */
  async awaitHost(name: string, state: 'ok' | 'unreachable'): Promise<void> {
    await passes(`${name} is ${state}`, async () => {
      const { hosts } = await this.host('a').agent.ask('applications', { withConnections: false });
      const host = hosts.find((each) => each.name === name);
      expect([host?.state, host?.offline ?? false]).toEqual([state, state === 'unreachable']);
    });
  }

  exec({ host, service }: Running, script: string): Promise<string> {
    return this.host(host).engine.docker(['exec', containerOf(service), 'sh', '-c', script]);
  }

  /** Who responds to a real connection; empty if nobody does. */
  async connect({ client, target }: Question): Promise<string> {
    return (await this.exec(client, `${dial(target)} || true`)).trim();
  }

  /** Every connection that works, as `CLIENT SERVER`. A server is a container, or one of the `external` targets. */
  async openConnections(external: readonly string[]): Promise<ReadonlySet<string>> {
    const addresses = new Set(this.containers.flatMap((container) => container.addresses));
    const attempts = [
      ...[...addresses].map((address) => dial(`${address}:${PORT}`)),
      ...external.map((target) => `${dial(target)} >/dev/null && echo ${target}`),
    ];
    const script = `${attempts.map((attempt) => `(${attempt}) &`).join(' ')} wait`;
    const ofClient = async (client: Running): Promise<readonly string[]> => {
      const servers = (await this.exec(client, script)).match(/\S+/g) ?? [];
      return servers.map((server) => `${nameOf(client)} ${server}`);
    };
    return new Set((await Promise.all(this.containers.map(ofClient))).flat());
  }

  async #startOn(on: string): Promise<void> {
    const services = this.layout.services.filter(({ hosts }) => hosts.includes(on));
    for (const [project, own] of groupBy(services, (service) => service.project)) {
      this.#files.set(`${on} ${project}`, composeFile(this.layout, own, on));
      await this.up(on, project, '');
    }
  }

  async #inspect(on: string): Promise<readonly Running[]> {
    const { engine, agent } = this.host(on);
    const services = this.layout.services.filter(({ hosts }) => hosts.includes(on));
    if (services.length === 0) return [];
    const output = await engine.docker(['inspect', `--format=${INSPECTION}`, ...services.map(containerOf)]);
    const lines = output.split('\n');
    return services.map((service, at) => {
      const [, id = '', ...addresses] = lines[at]?.match(/\S+/g) ?? [];
      const gateways = addresses.map((address) => address.replace(/\d+$/, '1'));
      return { service, id, host: on, hostAddress: agent.host.address, addresses, gateways };
    });
  }
}

function dial(target: string): string {
  return `busybox timeout 3 nc ${target.replace(':', ' ')} 2>/dev/null`;
}
