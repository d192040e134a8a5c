/** Follows the advice of `why` from its text alone, as a user would: runs its commands, and edits compose.yaml. */
import { dnsAddressOf } from '../../../src/config/domain.ts';
import type { Application } from './application.ts';
import { type ComposeService, containerOf } from './layout.ts';
import { ownerOf, type Question, type Running, renewed } from './questions.ts';

interface Reader {
  readonly application: Application;
  readonly client: Running;
  target: string;
}

type Step = readonly [pattern: RegExp, follow: (reader: Reader, ...words: string[]) => Promise<void>];

const STEPS: readonly Step[] = [
  [/"(tsflannel network (?:create|update) (\S+?)(?: [^"]*)?)" on a voter/g, changeNetwork],
  [/For project (\w+), in compose\.yaml on (\w), (.*?)\. Then run/g, changeNetworksOfProject],
  [/recreate (\w+)\/(\w+) with the label (\S+): "(.*?)"/g, setLabel],
  [/(\S+) with "ipv4_address: (\S+)"/g, setAddress],
  [/Recreate it with "dns: (\S+)"/g, (reader, dns) => recreateClient(reader, { dns })],
  [/also needs "dns:" .*? "tsflannel network inspect (\S+)"/g, setDnsOfNetwork],
  [/without the entry for \S+ in extra_hosts/g, (reader) => recreateClient(reader, { extra_hosts: [] })],
  [/without the mount or the program that replaces/g, (reader) => recreateClient(reader, {})],
  [/"(docker restart .*?)" on its host/g, runBesideClient],
  [/Use (?:the name )?([\w.-]*\w)(:\d+)?(?:,|\.$)/g, useName],
  [/Use the (full name|address) that "tsflannel names (\S+)(?: --json)?" shows/g, useListed],
];

/** Separates the way that opens less from host access. */
/** The last alternative for a client on a private bridge. private-bridges.test.ts follows it. */
const PUBLISHING = / Or publish the port of .*/;
const ALTERNATIVE = / If \S+ has to keep the network mode host, /;

export function isFollowable(fix: string): boolean {
  return STEPS.some(([pattern]) => fix.search(pattern) >= 0);
}

export function alternativesIn(fix: string): readonly string[] {
  return fix.replace(PUBLISHING, '').split(ALTERNATIVE);
}

/** Returns the question with the name that the advice gives, if it gives one. */
export async function follow(application: Application, question: Question, fix: string): Promise<Question> {
  const reader = { application, client: question.client, target: question.target };
  for (const [pattern, step] of STEPS) {
    for (const [, ...words] of fix.matchAll(pattern)) await step(reader, ...words);
  }
  await application.settle();
  return renewed({ ...question, target: reader.target }, application.containers);
}

async function changeNetwork({ application }: Reader, command: string, network: string): Promise<void> {
  await application.host('a').shell(`${command} --timeout 60s`);
  application.networks.add(network);
}

async function changeNetworksOfProject(
  reader: Reader,
  project: string,
  on: string,
  change: string,
): Promise<void> {
  const file = reader.application.file(on, project);
  const [, replacement] = /{default: {name: (\S+), external: true}}/.exec(change) ?? [];
  if (replacement !== undefined) file.networks['default'] = { name: replacement, external: true };
  const [, external] = /{(\S+): {external: true}}/.exec(change) ?? [];
  if (external !== undefined) file.networks[external] = { external: true };

  const service = file.services[/the service (\w+)/.exec(change)?.[1] ?? ''];
  if (service !== undefined) {
    if (change.includes('remove network_mode')) delete service.network_mode;
    const listed = /"networks: \[(.*?)\]"/.exec(change)?.[1]?.split(', ');
    const present = service.networks ?? { default: {} };
    const keys = listed ?? [...Object.keys(present), /add (\S+) to the networks/.exec(change)?.[1] ?? ''];
    service.networks = Object.fromEntries(keys.map((key) => [key, present[key] ?? {}]));
  }
  await reader.application.up(on, project);
}

async function setLabel(
  { application }: Reader,
  project: string,
  name: string,
  key: string,
  value: string,
): Promise<void> {
  const replicas = application.containers.filter(
    ({ service }) => service.project === project && service.name === name,
  );
  for (const replica of replicas) {
    const settings = application.settingsOf(replica);
    settings.labels = { ...settings.labels, [key]: value };
    await application.up(replica.host, project);
  }
}

async function setAddress({ application }: Reader, name: string, address: string): Promise<void> {
  for (const container of application.containers.filter(({ service }) => containerOf(service) === name)) {
    const fixed = Object.values(application.settingsOf(container).networks ?? {}).find(
      (each) => each.ipv4_address,
    );
    if (fixed === undefined) continue;
    fixed.ipv4_address = address;
    await application.up(container.host, container.service.project);
  }
}

async function recreateClient({ application, client }: Reader, changes: ComposeService): Promise<void> {
  Object.assign(application.settingsOf(ownerOf(client, application.containers)), changes);
  await application.up(client.host, client.service.project);
}

async function setDnsOfNetwork(reader: Reader, network: string): Promise<void> {
  const { subnet } = await reader.application.host('a').agent.ask('networkInspect', { network });
  await recreateClient(reader, { dns: dnsAddressOf(subnet) });
}

async function runBesideClient({ application, client }: Reader, command: string): Promise<void> {
  await application.host(client.host).shell(command);
}

async function useName(reader: Reader, name: string, port?: string): Promise<void> {
  reader.target = name + (port ?? reader.target.replace(/.*:/, ':'));
}

async function useListed(reader: Reader, kind: string, asked: string): Promise<void> {
  const listing = await reader.application.host(reader.client.host).shell(`tsflannel names ${asked} --json`);
  const [{ name, addresses }] = JSON.parse(listing);
  await useName(reader, kind === 'address' ? addresses[0] : name);
}
