/** The faults that are planted into a connection which works, each with the cause that `why` has to name. */
import type { CauseCode } from '../../../src/api/problems/cause-codes.ts';
import { ROUTER } from '../../support/docker/compose-guide.ts';
import type { Application } from './application.ts';
import { type ComposeService, containerOf, SHARED } from './layout.ts';
import { INTERNET, ownerOf, type Question, type Running } from './questions.ts';

export interface Scene {
  readonly application: Application;
  readonly question: Question;
}

export interface Fault {
  readonly name: string;
  readonly cause: CauseCode;
  readonly suits: (scene: Scene) => boolean;
  /** Returns the function that takes the fault back. */
  readonly plant: (scene: Scene) => Promise<() => Promise<unknown>>;
}

/** An address with this third byte is in the slice of no host. */
const UNASSIGNED = 250;

export const FAULTS: readonly Fault[] = [
  {
    name: 'a restarted owner of the network namespace',
    cause: 'no-route-here',
    suits: ({ application, question: { client } }) => ownerOf(client, application.containers) !== client,
    async plant({ application, question: { client } }) {
      const restart = ({ service }: Running) =>
        application.host(client.host).shell(`docker restart ${containerOf(service)}`);
      await restart(ownerOf(client, application.containers));
      await application.settle();
      return () => restart(client);
    },
  },
  {
    name: 'a Docker network that hides a routed range',
    cause: 'foreign-route',
    suits: ({ application, question }) =>
      question.target.startsWith(INTERNET) && namedNetworkOf(application, question.client) !== undefined,
    async plant({ application, question: { client } }) {
      const { shell, agent } = application.host(client.host);
      const prefix = INTERNET.replace(/\d+$/, '');
      await shell(`docker network create --subnet ${prefix}0/24 --gateway ${prefix}254 legacy`);
      await agent.ask('names', { name: null });
      return () => shell('docker network rm legacy');
    },
  },
  {
    name: 'a rewritten resolv.conf',
    cause: 'name-unresolved',
    suits: usesName,
    async plant(scene) {
      const { application, question } = scene;
      const { client } = question;
      await application.exec(client, `echo nameserver ${resolverOf(scene)} > /etc/resolv.conf`);
      return () => application.up(client.host, client.service.project);
    },
  },
  {
    name: 'dns with a container that is no resolver',
    cause: 'name-unresolved',
    suits: (scene) => usesName(scene) && scene.question.server?.host !== scene.question.client.host,
    plant: (scene) =>
      changeSettings(scene, scene.question.client, { dns: scene.question.client.addresses[0] ?? '' }),
  },
  {
    name: 'extra_hosts with an outdated address',
    cause: 'name-outdated',
    suits: usesName,
    plant: (scene) => {
      const { client, target } = scene.question;
      const entry = target.replace(/\d+$/, client.gateways[0] ?? '');
      return changeSettings(scene, client, { extra_hosts: [entry] });
    },
  },
  {
    name: "a client's fixed address outside the slice",
    cause: 'container-outside-slice',
    suits: (scene) =>
      crossesHosts(scene) && namedNetworkOf(scene.application, scene.question.client) !== undefined,
    plant: (scene) => misplace(scene, scene.question.client),
  },
  {
    name: "a server's fixed address outside the slice",
    cause: 'container-outside-slice',
    suits: (scene) =>
      crossesHosts(scene) && namedNetworkOf(scene.application, scene.question.server) !== undefined,
    plant: (scene) => misplace(scene, scene.question.server ?? scene.question.client),
  },
  {
    name: "a VPN that has taken the server's default route",
    cause: 'no-route-there',
    suits: (scene) =>
      crossesHosts(scene) &&
      scene.question.server?.service.networks.includes(SHARED) === true &&
      namedNetworkOf(scene.application, scene.question.server) === undefined,
    async plant({ application, question }) {
      const { host, service } = question.server ?? question.client;
      const { namespace } = await application.host(host).engine.container(containerOf(service));
      await namespace.configure([
        'tuntap add tun0 mode tun',
        'link set tun0 up',
        'route add 0.0.0.0/1 dev tun0',
      ]);
      return () => namespace.ip('link delete tun0');
    },
  },
  {
    name: 'a host that is off',
    cause: 'peer-silent',
    suits: (scene) => crossesHosts(scene) && scene.question.client.host === 'a',
    async plant({ application, question }) {
      const off = question.server?.host ?? '';
      const { shell } = application.host(off);
      const chain = (hook: string, side: string): string =>
        `chain ${hook} { type filter hook ${hook} priority -500; ${side} { eth0, br0 } drop; };`;
      await shell(
        `nft 'table inet off { ${chain('prerouting', 'iifname')} ${chain('postrouting', 'oifname')} }'`,
      );
      await application.awaitHost(off, 'unreachable');
      return async () => {
        await shell('nft delete table inet off');
        await application.awaitHost(off, 'ok');
      };
    },
  },
];

function usesName({ question: { client, target, server } }: Scene): boolean {
  return client.service.networks.length > 0 && server !== undefined && /^[a-z]/.test(target);
}

function crossesHosts(scene: Scene): boolean {
  const { client, server } = scene.question;
  return usesName(scene) && server?.service.hosts.includes(client.host) === false;
}

/** The router responds from the address that faces the client. */
function resolverOf({ question }: Scene): string {
  return question.client.host === 'c' ? '10.99.2.1' : ROUTER;
}

function namedNetworkOf({ layout }: Application, container: Running | undefined): string | undefined {
  return layout.networks.find(({ name }) => container?.service.networks.includes(name))?.name;
}

async function misplace(scene: Scene, container: Running): Promise<() => Promise<void>> {
  const { application } = scene;
  const network = namedNetworkOf(application, container) ?? '';
  const { subnet } = await application.host('a').agent.ask('networkInspect', { network });
  const { networks } = application.settingsOf(container);
  const fixed = { ...networks?.[network], ipv4_address: subnet.replace(/\d+\.\d+\/\d+$/, `${UNASSIGNED}.7`) };
  return await changeSettings(scene, container, { networks: { ...networks, [network]: fixed } });
}

async function changeSettings(
  { application }: Scene,
  container: Running,
  changes: ComposeService,
): Promise<() => Promise<void>> {
  const { host, service } = container;
  const before = application.settingsOf(container);
  const apply = async (settings: ComposeService): Promise<void> => {
    application.file(host, service.project).services[service.name] = settings;
    await application.up(host, service.project);
    await application.settle();
  };
  await apply({ ...before, ...changes });
  return () => apply(before);
}
