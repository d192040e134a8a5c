/**
 * Warns that Docker will not start after the next boot without the agent: Docker's nftables backend needs IP
 * forwarding, and never turns it on. The advice is a systemd drop-in for Docker that the user owns. Unlike a file in
 * /etc/sysctl.d, the drop-in can load a filter against routing between LANs before it turns forwarding on.
 */
import { dirname, join } from 'node:path';
import { Records } from '../../../dataplane/firewall/drivers/records.ts';
import { DOCKER_TABLE } from '../../../dataplane/firewall/inspection/docker-nftables.ts';
import {
  assumedBaseline,
  type HostInterfaces,
  isDockerBridge,
  lansOf,
} from '../../../dataplane/firewall/inspection/routing-zones.ts';
import { deadline } from '../../../lib/async/deadline.ts';
import { FAMILIES, type Family, ipFamily } from '../../../lib/net/ip.ts';
import { listTables } from '../../../linux/firewall/exec.ts';
import { isMatchable } from '../../../linux/firewall/interface-names.ts';
import { anyOf, FAMILY_WORDS } from '../../../linux/firewall/nft/nft-text.ts';
import { HostFiles } from '../../../linux/foreign-files.ts';
import { acceptRaKey, FORWARDING } from '../../../linux/proc/sysctl.ts';
import type { System } from '../../../linux/system.ts';
import { type EngineInfo, readEngineInfo } from '../../../runtime/engine/engine.ts';
import { EngineClient, EngineError } from '../../../runtime/engine/engine-client.ts';
import { type EngineSocket, engineSocket, isEngineRunning } from '../../../runtime/engine/engine-socket.ts';
import { runtimeOf } from '../../../runtime/runtimes.ts';
import { readDaemonSettings } from '../../../runtime/startup/daemon-settings.ts';
import { DockerUnit } from '../../../runtime/startup/docker-unit.ts';
import { execStart, serviceSetting } from '../../../runtime/startup/drop-in.ts';
import { escapedInQuotes } from '../../../runtime/startup/ruleset-drop-in.ts';
import { isOff, usesNftables } from '../../../runtime/startup/setting-values.ts';
import { foundFile } from '../../network/resources.ts';

const TABLE = 'no-lan-routing';
const SYSCTL_DIRECTORY = '/etc/sysctl.d';
/** How long a Docker that hangs may delay the removal. */
const DOCKER_TIMEOUT_MS = 3_000;

/**
 * Returns the warning with its advice; none unless Docker uses its nftables backend and only the agent has turned
 * forwarding on. Reads the sysctls' original values from found.json, so it has to run before the firewall's removal
 * clears them.
 */
export async function forwardingNotices(
  system: System,
  runDir: string,
  interfaces: HostInterfaces,
): Promise<readonly string[]> {
  const records = new Records(foundFile(runDir), system.sysctls);
  const { sysctls } = await records.readFound();
  const atBoot = await bootSettings(new HostFiles(system.root));
  const families = FAMILIES.filter(
    (f) => FORWARDING[f] in sysctls && atBoot.get(FORWARDING[f]) !== '1' && isUsedByDocker(f, interfaces),
  );
  const [first] = families;
  const unit = new DockerUnit(system.root);
  // A file of Docker that cannot be read must not stop the removal.
  if (first === undefined || !(await needsForwarding(system, unit).catch(() => false))) return [];

  const baseline = (await records.readObserved())[first].baseline ?? assumedBaseline(interfaces);
  const lans = lansOf(interfaces.links, baseline);
  const links = interfaces.links.filter(({ name }) => lans.has(name) && isMatchable(name));
  const advertised = links.map(({ name }) => acceptRaKey(name)).filter((key) => key in sysctls);

  const path = join(dirname(unit.dropInPath), 'ip-forward.conf');
  const lines = [
    "Docker's nftables backend does not start while IP forwarding is off, and only tsflannel has turned it on. Before this " +
      'host boots without the agent, run the commands below. They make Docker turn forwarding on, and keep the host from ' +
      'routing for other machines. On a router, leave out the line with nft.',
    `mkdir -p ${dirname(path)} && cat >${path} <<'END' && systemctl daemon-reload`,
    '[Service]',
    `ExecStartPre=nft '${escapedInQuotes(lanFilter(families, links))}'`,
    `ExecStartPre=sysctl -w ${forwardingSettings(families, advertised).join(' ')}`,
    'END',
  ];
  return [lines.join('\n')];
}

/** The sysctls that the administrator sets at each boot, by their path. The last assignment of a key counts. */
async function bootSettings(files: HostFiles): Promise<ReadonlyMap<string, string>> {
  const settings = new Map<string, string>();
  for (const name of await files.names(SYSCTL_DIRECTORY)) {
    const text = name.endsWith('.conf') ? await files.text(join(SYSCTL_DIRECTORY, name)) : null;
    for (const [, key = '', value = ''] of text?.matchAll(/^[ \t]*-?([\w./]+)[ \t]*=[ \t]*(\S+)/gm) ?? [])
      settings.set(key.replaceAll('.', '/'), value);
  }
  return settings;
}

/** Whether Docker uses an address family. docker0 always has IPv4, even if it does not exist yet. */
function isUsedByDocker(family: Family, { addresses }: HostInterfaces): boolean {
  return (
    family === 4 ||
    addresses.some(
      ({ iface, ip, scope }) => isDockerBridge(iface) && scope === 'global' && ipFamily(ip) === 6,
    )
  );
}

/** Whether Docker's next start checks that forwarding is on, and its unit does not turn it on. */
async function needsForwarding(system: System, unit: DockerUnit): Promise<boolean> {
  const socket = engineSocket(system.environment, system.root);
  if (runtimeOf(socket).name !== 'Docker') return false;

  const texts = await unit.texts();
  if (serviceSetting(texts, 'ExecStartPre').some((command) => /ip_forward|all.forwarding/.test(command)))
    return false;

  const settings = await readDaemonSettings(unit, execStart(texts) ?? 'dockerd', null);
  return !isOff(settings, 'ip-forward') && usesNftables(settings, await currentBackend(system, socket));
}

/** The backend of the running Docker, or else the one whose table a stopped Docker has left. */
async function currentBackend(
  { exec }: System,
  socket: EngineSocket,
): Promise<EngineInfo['firewallBackend']> {
  try {
    // Connect only to a running Docker: socket activation would start a stopped one.
    if (await isEngineRunning(socket)) {
      using client = await EngineClient.connect(socket.path, deadline(DOCKER_TIMEOUT_MS));
      return (await readEngineInfo(client)).firewallBackend;
    }
  } catch (error) {
    if (!(error instanceof EngineError)) throw error;
  }
  return (await listTables(exec)).includes(`ip ${DOCKER_TABLE}`) ? 'nftables' : 'iptables';
}

/** The arguments for sysctl. Without `accept_ra=2`, a forwarding host would lose an advertised default route. */
function forwardingSettings(families: readonly Family[], advertised: readonly string[]): readonly string[] {
  const forwarding = families.map((f) => `${FORWARDING[f].replaceAll('/', '.')}=1`);
  if (!families.includes(6) || advertised.length === 0) return forwarding;

  // "-e" ignores an interface that is missing at that boot.
  return ['-e', ...advertised.map((key) => `'${escapedInQuotes(key)}=2'`), ...forwarding];
}

/** Input for nft that drops what is routed between these interfaces. It can be loaded repeatedly. */
function lanFilter(families: readonly Family[], lans: HostInterfaces['links']): string {
  const table = `${families.length > 1 ? 'inet' : families.map((f) => FAMILY_WORDS[f].ip).join('')} ${TABLE}`;
  const between = (names: readonly string[]): string => `iifname ${anyOf(names)} oifname ${anyOf(names)}`;
  const rules = [
    // Accept traffic within each bridge: with br_netfilter, frames between its ports pass this hook too.
    ...lans.filter(({ kind }) => kind === 'bridge').map(({ name }) => `${between([name])} accept;`),
    `${between(lans.map(({ name }) => name))} drop;`,
  ];
  const chain = `chain forward { type filter hook forward priority 0; ${rules.join(' ')} }`;
  return `table ${table}; delete table ${table}; table ${table} { ${chain}; }`;
}
