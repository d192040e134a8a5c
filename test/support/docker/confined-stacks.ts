/** Compose projects with the networks of well-known applications, on a host with systemd. Their containers only sleep. */

import { becomes } from '../eventually.ts';
import { Namespace } from '../lab/namespace.ts';
import { serve } from '../lab/reachability.ts';
import { CURRENT_COMPOSE } from './compose.ts';
import type { DebianRoot } from './debian-root.ts';
import { type DebianEngine, pathOf } from './docker-engine.ts';
import { startFirewalld } from './firewalld.ts';

export const IDLE = {
  image: 'tools',
  command: '/busybox sleep inf',
  stop_signal: 'SIGKILL',
  restart: 'always',
};
const on = (...networks: readonly string[]): object => ({ ...IDLE, networks });

export interface Stack {
  readonly services: Readonly<Record<string, object>>;
  readonly networks?: object;
}

/** Docker picks the default route by name, so `wiki` leaves through `web`, and the others through their own network. */
export const STACKS: Readonly<Record<string, Stack>> = {
  edge: { services: { proxy: { ...on('web'), ports: ['8080:80'] } } },
  nextcloud: { services: { app: on('default', 'web'), cron: IDLE, db: IDLE, redis: IDLE } },
  authentik: {
    services: { server: { ...on('default', 'web'), ports: ['9000:80'] }, worker: IDLE, postgresql: IDLE },
    networks: { default: { enable_ipv6: true, ipam: { config: [{ subnet: 'fd00:a::/64' }] } } },
  },
  wiki: {
    services: { app: on('default', 'back', 'web'), search: IDLE, db: on('back') },
    networks: { back: { internal: true } },
  },
};

export function compose(project: string, command: string): string {
  return `${CURRENT_COMPOSE} --progress quiet --project-name ${project} --file /root/${project}.json ${command}`;
}

export async function startStack(
  root: DebianRoot,
  project: string,
  { services, networks }: Stack,
): Promise<void> {
  const file = JSON.stringify({ services, networks: { web: { external: true }, ...networks } });
  await root.shell(`echo '${file}' >/root/${project}.json; ${compose(project, 'up --detach')}`);
}

export interface Member {
  /** `PROJECT-SERVICE`. */
  readonly name: string;
  readonly namespace: Namespace;
  readonly networks: Readonly<Record<string, { IPAddress: string; GlobalIPv6Address: string }>>;
}

/** The part of `docker inspect` that is read here. */
interface Inspected {
  readonly Name: string;
  readonly State: { readonly Status: string; readonly Pid: number };
  readonly NetworkSettings: { readonly Networks: Member['networks'] };
}

/** Waits until the containers of `STACKS` run, and makes them respond to trials. To be called once after each start. */
export async function serveStacks(root: DebianRoot): Promise<readonly Member[]> {
  const names = Object.entries(STACKS).flatMap(([project, { services }]) =>
    Object.keys(services).map((service) => `${project}-${service}`),
  );
  const inspect = async (): Promise<readonly Inspected[]> =>
    JSON.parse(await root.run(['docker', 'inspect', ...names.map((name) => `${name}-1`)]));
  const running = names.map(() => ({ State: { Status: 'running' } }));
  const inspected = await becomes('the containers of the stacks', inspect, running);
  const members = inspected.map(({ Name, State, NetworkSettings }): Member => {
    const name = Name.replace(/^\/(.*)-1$/, '$1');
    const namespace = new Namespace(name, `../..${root.pathOf(`/proc/${State.Pid}/ns/net`)}`);
    return { name, namespace, networks: NetworkSettings.Networks };
  });
  for (const { namespace } of members) await serve(namespace);
  return members;
}

/**
 * To be called before the containers stop. The sockets of `serveStacks` keep their namespaces alive, and with Docker 28
 * those would stay on the bridge and claim the addresses of their successors.
 */
export async function unplug(root: DebianRoot, members: readonly Member[]): Promise<void> {
  await root.shell(`
    for pid in $(docker inspect --format {{.State.Pid}} ${members.map(({ name }) => `${name}-1`).join(' ')}); do
      nsenter --target $pid --net ip link set group default down
    done`);
}

export async function installDocker(root: DebianRoot, engine: DebianEngine): Promise<void> {
  await root.shell(`
    cat >/etc/systemd/system/docker.service <<END
[Unit]
After=firewalld.service
[Service]
Type=notify
Delegate=yes
TimeoutStartSec=0
Environment=PATH=${pathOf(engine)}
ExecStart=/usr/bin/env dockerd --experimental --ip6tables
[Install]
WantedBy=multi-user.target
END
    systemctl --quiet enable --now docker
    tar -c -C /bin busybox | docker import - tools`);
}

/** It admits the trials, so that only tsflannel stops them. */
export async function installFirewalld(root: DebianRoot): Promise<void> {
  await startFirewalld(root);
  await root.shell(`
    firewall-cmd --permanent --add-service=tsflannel
    firewall-cmd --permanent --add-port=80/tcp --add-port=5432/tcp --add-port=5432/udp
    firewall-cmd --reload`);
}
