/**
 * Real Compose starts differential/compose.yaml on host a. Docker's own socket and DNS there must agree with
 * tsflannel's on host b, but for the differences in docs/guides/proxies.md. Only in the long run.
 */
import { once } from 'node:events';
import { get } from 'node:http';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import { describe, expect, test } from 'vitest';
import { run } from '../support/command.ts';
import { CURRENT_COMPOSE } from '../support/docker/compose.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { socketDirectory, TRAEFIK } from '../support/docker/discovery.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { becomes, passes } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';

const FILES = join(import.meta.dirname, 'differential');
const DOCKER_PY = '/var/cache/tsflannel-docker-py/trixie/usr/lib/python3/dist-packages';
const SHARED_LABEL = /^(traefik\.|other\.|com\.docker\.compose\.(project|service)$)/i;
/** The containers that are not on the network, or hide themselves. */
const UNLISTED = /outside-|client/;
/** The names that only Docker resolves, each of a documented kind. */
const LOCAL_NAMES = [
  /^mail(\.example\.test(\.shop)?)?$/, // a hostname with a dot
  /^trailing-/, // not a valid DNS label
  /^[0-9a-f]{12}\.shop$/, // a short id with the network
  /^link-alias$/, // Compose sets up `links` only to containers of its own host
  /^link\.example\.test$/, // a link's alias with a dot
];
/** Names that no container has on the network, or only for some clients. */
const FURTHER_NAMES = [
  'inactive',
  'exited',
  'on-second',
  'on-private',
  'outside-private',
  'outside-second',
  'mode-service',
  'every-key-mode-service-1',
  'post.example.test',
  'api',
  'extra',
  'external-alias',
  'to-dotted',
  'link.example.test',
  'link-alias',
];
/** Objects whose keys are data, and the fields that Docker sends only at times. */
const VARIABLE_FIELDS =
  /\.(Labels|Ports|ExposedPorts|Data|Options|Containers|Runtimes|IndexConfigs)\.|\.(Healthcheck|StopTimeout|Expected|Containerd|FirewallBackend)$/;

interface Summary {
  readonly Id: string;
  readonly Status: string;
}

interface Details {
  readonly Id: string;
  readonly Name: string;
  readonly State: { readonly Status: string; readonly Health?: { readonly Status: string } };
  readonly Config: { readonly Hostname: string; readonly Labels: object; readonly ExposedPorts?: object };
  readonly HostConfig: { readonly NetworkMode: string };
  readonly NetworkSettings: { readonly Networks: { readonly shop?: Endpoint } };
}

interface Endpoint {
  readonly IPAddress: string;
  readonly IPPrefixLen: number;
  readonly Aliases: readonly string[] | null;
}

async function read<T>(socket: string, path: string): Promise<T> {
  const [response] = await once(
    get({ socketPath: socket.replace('unix://', ''), path, agent: false }),
    'response',
  );
  expect([path, response.statusCode]).toEqual([path, 200]);
  return (await json(response)) as T;
}

function inspect(socket: string, key: string): Promise<Details> {
  return read(socket, `/containers/${key}/json`);
}

/** What a proxy learns about each container, by name. */
async function containersAt(socket: string): Promise<Record<string, object>> {
  const containers: Record<string, object> = {};
  for (const summary of await read<Summary[]>(socket, '/containers/json')) {
    const { Id, Name, State, Config, HostConfig } = await inspect(socket, summary.Id);
    const owner = /^container:(.*)/.exec(HostConfig.NetworkMode)?.[1] ?? Id;
    const endpoint = (await inspect(socket, owner)).NetworkSettings.Networks.shop;
    containers[Name] = {
      id: Id,
      state: State.Status,
      health: State.Health?.Status,
      listedHealth: /\(.*\)/.exec(summary.Status)?.[0],
      address: `${endpoint?.IPAddress}/${endpoint?.IPPrefixLen}`,
      labels: new Map(Object.entries(Config.Labels).filter(([key]) => SHARED_LABEL.test(key))),
      ports: new Set(Object.keys(Config.ExposedPorts ?? {}).flatMap(singlePorts)),
    };
  }
  return containers;
}

function singlePorts(text: string): readonly string[] {
  const [range = '', protocol = 'tcp'] = text.toLowerCase().split('/');
  const [first = 0, last = first] = range.split('-').map(Number);
  return Array.from({ length: last - first + 1 }, (_, place) => `${first + place}/${protocol}`);
}

function without(pattern: RegExp, record: object): object {
  return Object.fromEntries(Object.entries(record).filter(([key]) => !pattern.test(key)));
}

/** The paths of Docker's fields that our document lacks, or has with another type. */
function lackingFields(docker: unknown, ours: unknown, path = ''): readonly string[] {
  if (VARIABLE_FIELDS.test(path)) return [];
  if (docker === null) return ours === undefined ? [path] : [];
  if (typeof docker !== typeof ours || Array.isArray(docker) !== Array.isArray(ours)) return [path];
  if (typeof docker !== 'object' || Array.isArray(docker)) return [];
  return Object.entries(docker).flatMap(([key, value]) =>
    lackingFields(value, Object(ours)[key], `${path}.${key}`),
  );
}

/** Starts Traefik on a host. Returns a function that reads its routers, middlewares and services. */
function startTraefik({ agent, shell }: GuideHost, socket: string): () => Promise<object> {
  agent.host.start([
    TRAEFIK,
    '--global.checkNewVersion=false',
    '--api.insecure',
    '--entryPoints.traefik.address=127.0.0.1:8080',
    '--entryPoints.web.address=127.0.0.1:8081',
    `--providers.docker.endpoint=${socket}`,
    '--providers.docker.network=shop',
    // Traefik skips a container for which Docker reports a range of ports.
    '--providers.docker.constraints=!LabelRegex(`com.docker.compose.service`, `^outside-|^expose-ranges$`)',
  ]);
  return async () => {
    const text = await shell('busybox wget -Y off -qO- http://127.0.0.1:8080/api/rawdata');
    return JSON.parse(text, (key, value) => (key === 'servers' ? new Set(value) : value));
  };
}

const SETUPS = ENGINES.flatMap((engine) => {
  const profile = Number.parseInt(engine.version, 10) >= 28 ? '--profile docker-28' : '';
  const current = `${CURRENT_COMPOSE} -f ${FILES}/compose.yaml -f ${FILES}/current.yaml ${profile}`;
  return [
    { engine, kind: "Debian's", command: `docker compose -f ${FILES}/compose.yaml` },
    { engine, kind: 'the current', command: current },
  ];
});

describe.each(SETUPS)(
  'a project of $kind Compose on Docker $engine.version, seen from another host',
  ({ engine, command }) => {
    let host: Named<GuideHost>;
    let docker: string;
    let ours: string;

    useLab(async (lab) => {
      host = await composeHosts(lab, engine, ROUTER);
      await host('a').shell('tsflannel network create shop --share-labels traefik,other --timeout 60s');
      await host('a').shell('tsflannel network create blog --timeout 60s');
      docker = host('a').engine.socket;
      ours = `unix://${socketDirectory(host('b'))}/docker.sock`;
    });

    function compose(on: string, line: string): Promise<string> {
      return host(on).shell(`${command} ${line}`);
    }

    /** The addresses that glibc finds for each name, in a container of this service. */
    async function lookUp(
      on: string,
      client: string,
      names: readonly string[],
    ): Promise<Record<string, string>> {
      const script =
        'for name; do echo $name $(getent ahostsv4 $name | sed -n "s/ *STREAM.*//p" | sort); done';
      const output = await host(on).engine.docker([
        'exec',
        `every-key-${client}-1`,
        'sh',
        '-c',
        script,
        'sh',
        ...names,
      ]);
      const rows = output
        .trim()
        .split('\n')
        .map((line) => line.split(' '));
      return Object.fromEntries(rows.map(([name, ...addresses]) => [name, addresses.join(' ')]));
    }

    async function namesOnNetwork(): Promise<readonly string[]> {
      const names = new Set<string>();
      for (const { Id } of await read<Summary[]>(docker, '/containers/json')) {
        const { Name, Config, NetworkSettings } = await inspect(docker, Id);
        const { shop } = NetworkSettings.Networks;
        if (shop === undefined || UNLISTED.test(Name)) continue;
        for (const name of [Name.slice(1), Id.slice(0, 12), Config.Hostname, ...(shop.Aliases ?? [])]) {
          names.add(name).add(`${name}.shop`);
        }
      }
      return [...names];
    }

    test('has the same containers, addresses, ports, health and shared labels', async () => {
      await compose('a', 'up -d');
      await compose('a', 'run -d --name one-off plain');
      await compose('a', 'run -d --name one-off-with-aliases --use-aliases network-map');
      await passes('the sockets agree', async () => {
        const expected = without(UNLISTED, await containersAt(docker));
        expect(expected).toMatchObject({
          '/every-key-health-cmd-1': { health: 'healthy' },
          '/every-key-health-failing-1': { health: 'unhealthy' },
        });
        expect(await containersAt(ours)).toEqual(expected);
      });
    });

    test('has its labelled container with host networking named in status', async () => {
      const problem = expect.objectContaining({ text: expect.stringContaining('outside-host') });
      await host('a').agent.shows({ problems: expect.arrayContaining([problem]) });
    });

    test("has all of Docker's fields, with the same types", async () => {
      const name = 'every-key-health-cmd-1';
      const documents = async (socket: string): Promise<object> => ({
        version: await read(socket, '/version'),
        info: await read(socket, '/info'),
        network: await read(socket, '/networks/shop'),
        summary: (await read<Summary[]>(socket, `/containers/json?filters={"name":["${name}"]}`))[0],
        details: await inspect(socket, name),
      });
      expect(lackingFields(await documents(docker), await documents(ours))).toEqual([]);
    });

    test('gives Traefik the same routers, middlewares and services', async () => {
      const fromDocker = startTraefik(host('a'), docker);
      const fromOurs = startTraefik(host('b'), ours);
      await passes('both have the same configuration', async () => {
        expect(await fromDocker()).toHaveProperty(['routers', 'list@docker']);
        expect(await fromOurs()).toHaveProperty(['routers', 'list@docker']);
        expect(await fromOurs()).toEqual(await fromDocker());
      });
    });

    test('looks the same to docker-py', async () => {
      const readWithPython = async (socket: string): Promise<object> =>
        JSON.parse(
          await run(['env', `PYTHONPATH=${DOCKER_PY}`, 'python3', '-B', `${FILES}/read.py`, socket]),
        );
      const expected = without(UNLISTED, await readWithPython(docker));
      expect(expected).toHaveProperty('Chosen_Name');
      expect(await readWithPython(ours)).toEqual(expected);
    });

    test.each(['client', 'client-strings', 'client-lists'])('has the same names for %s', async (client) => {
      await Promise.all(['a', 'b'].map((on) => compose(on, `up -d --no-deps ${client}`)));
      const all = [...(await namesOnNetwork()), ...FURTHER_NAMES];
      const names = all.filter((name) => !LOCAL_NAMES.some((pattern) => pattern.test(name)));
      const expected = await lookUp('a', client, names);
      expect(expected).toMatchObject({ 'fixed-addresses': '10.6.1.200', 'on-private': '', 'on-second': '' });
      await becomes('the names on b', () => lookUp('b', client, names), expected);
    });
  },
);
