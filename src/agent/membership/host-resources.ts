/**
 * What an agent acquires or reads at every start, before it contacts other hosts: the directory lock, the options, the
 * kernel, the interface, the firewall, and this host's earlier subnets. Opening and closing them leaves the host as it
 * was.
 */

import { hostname } from 'node:os';
import type { FormerPlace } from '../../cluster/state/leases/former-place.ts';
import { readLeaseCache } from '../../cluster/state/leases/lease-cache.ts';
import {
  type AgentOptions,
  readAgentOptions,
  resolveAgentOptions,
  writeAgentOptions,
} from '../../config/agent-options.ts';
import { FastPath } from '../../dataplane/fast-path/fast-path.ts';
import { NetworksBootFilter } from '../../dataplane/firewall/drivers/boot-filter.ts';
import { Rechecker } from '../../dataplane/firewall/drivers/rechecker.ts';
import { Records } from '../../dataplane/firewall/drivers/records.ts';
import type { Firewall } from '../../dataplane/firewall/firewall.ts';
import { HostFirewall } from '../../dataplane/firewall/host-firewall.ts';
import type { MacStore } from '../../dataplane/firewall/peer-macs.ts';
import { LocalSockets } from '../../dataplane/firewall/pickups/local-sockets.ts';
import { PickupKeeper } from '../../dataplane/firewall/pickups/pickup-keeper.ts';
import { EGRESS_TABLE } from '../../dataplane/firewall/rules/egress.ts';
import { type InterfaceHints, InterfaceWatcher } from '../../dataplane/interface/interface-watcher.ts';
import { readLastInterface, saveInterface } from '../../dataplane/interface/last-interface.ts';
import { Cleanup } from '../../lib/cleanup.ts';
import { EXIT, orThrow, TsflannelError } from '../../lib/errors.ts';
import type { Log } from '../../lib/log.ts';
import type { Exec } from '../../linux/firewall/exec.ts';
import type { NftTables } from '../../linux/firewall/nft-tables.ts';
import type { RuleChanges } from '../../linux/firewall/ruleset-watch.ts';
import type { HostKernel, System } from '../../linux/system.ts';
import { serviceRuntime } from '../../runtime/engine/engine-socket.ts';
import { SERVICES_TABLE } from '../../services/addresses/balancing-table.ts';
import { POLICY_TABLE } from '../../services/policy/attempt-record.ts';
import type { DiskFault } from '../cluster/disk-fault.ts';
import type { StartOptions } from '../control/local-api.ts';
import { ContainerResolvers } from '../extras/container-resolvers.ts';
import { dataFiles, foundFile, lockDirectory, requireOwnDirectory } from './data-directory.ts';
import { type PreviousSubnets, readPreviousSubnets } from './previous-subnets.ts';

export interface HostResources extends FormerPlace, AsyncDisposable {
  readonly system: System;
  readonly start: StartOptions;
  readonly options: AgentOptions;
  readonly kernel: HostKernel;
  readonly watcher: InterfaceWatcher;
  readonly firewall: Firewall;
  readonly ruleChanges: RuleChanges;
  readonly tables: NftTables;
  /** For policies, projects and services, so that withdrawing a permission or a replica does not wait for DNS. */
  readonly urgentTables: NftTables;
  readonly resolvers: ContainerResolvers;
  readonly sockets: LocalSockets;
  readonly fastPath: FastPath;
  readonly macStore: MacStore;
  readonly previous: PreviousSubnets;
  /** Aborted, with a TsflannelError as the reason, when no agent may run from this data directory any more. */
  readonly disqualification: AbortController;
  /** Set by a running agent, which outlives a replica that a disk error has stopped. */
  onDiskFault?: (fault: DiskFault) => void;
  /** Stores the options of this start, so that later starts without options use them. */
  saveOptions(): Promise<void>;
}

/**
 * Opens the resources that an agent needs. Throws TsflannelError: missing privilege (exit 1), invalid options (exit 2),
 * or a data directory that is in use or belongs to another program (exit 7).
 */
export async function openHostResources(
  system: System,
  start: StartOptions,
  hints: InterfaceHints,
): Promise<HostResources> {
  const { log, dataDir, flags } = start;
  await requireNetworkAdmin(system);
  await requireOwnDirectory(dataDir);
  const cleanup = new Cleanup();
  try {
    cleanup.add(await lockDirectory(dataDir));
    const kernel = cleanup.add(system.openKernel());
    const files = dataFiles(dataDir);
    const stored = await readAgentOptions(files.options);
    const { options, raw } = orThrow(resolveAgentOptions({ flags, stored, hostName: hostname() }));
    const watch = cleanup.add(system.openRulesetWatch());
    const resolvers = cleanup.add(await ContainerResolvers.open(system.root, start.runDir, log));
    const firewall = openFirewall(system, start, options, kernel, watch, resolvers, cleanup);
    const sockets = new LocalSockets(system, kernel);
    keepRepaired(system, firewall, sockets, log, cleanup);
    const leases = (await readLeaseCache(files.leaseCache))?.snapshot ?? null;
    const own = leases?.own ?? null;
    const known = await readLastInterface(dataDir, options, leases);
    // If this start has `--iface`, forget the last interface's name, so that the agent does not fall back to another
    // interface while the named one is missing: it may appear later.
    const last = flags.iface === undefined ? known : { ...known, iface: null };
    const watcher = cleanup.add(await InterfaceWatcher.start({ ...hints, kernel, options, last, log }));
    const { addresses } = await kernel.read();
    return {
      system,
      start,
      options,
      kernel,
      watcher,
      previous: await readPreviousSubnets(own, options.subnetFile, addresses),
      lastLease: own,
      lastSlot: leases?.networks?.slots.find(({ nodeId }) => nodeId === own?.nodeId)?.slot ?? null,
      firewall,
      ruleChanges: watch,
      tables: firewall.tables,
      urgentTables: firewall.urgentTables,
      resolvers,
      sockets,
      fastPath: new FastPath(firewall.tables, watch, start.runDir, system),
      macStore: new Records(foundFile(start.runDir), system.sysctls),
      disqualification: new AbortController(),
      saveOptions: async () => {
        await writeAgentOptions(files.options, raw);
        if (watcher.preferred !== null) await saveInterface(dataDir, options, watcher.preferred);
      },
      [Symbol.asyncDispose]: () => cleanup.run(),
    };
  } catch (error) {
    await cleanup.run();
    throw error;
  }
}

/**
 * Opens the firewall and begins its check, so that the tools start while the agent does other work. A failed check is
 * reported where the firewall is used.
 */
function openFirewall(
  system: System,
  { log, runDir }: StartOptions,
  options: AgentOptions,
  kernel: HostKernel,
  watch: RuleChanges,
  resolvers: ContainerResolvers,
  cleanup: Cleanup,
): HostFirewall {
  const onFailure = (reason: string): void =>
    log.warn('nft-session-failed', `Running a separate process for each firewall command: ${reason}.`);
  const runtime = serviceRuntime(system.environment);
  const usual = cleanup.add(system.openNftSession(onFailure));
  // Its process starts with the first policy or service.
  const urgent = cleanup.add(system.openNftSession(onFailure));
  const inSession: Exec = (argv, input) => {
    const subject = input?.split('\n', 1)[0] ?? argv.join(' ');
    const isUrgent = [POLICY_TABLE, SERVICES_TABLE, EGRESS_TABLE].some((table) => subject.includes(table));
    return (isUrgent ? urgent : usual).exec(argv, input);
  };
  const firewall = new HostFirewall({
    foundFile: foundFile(runDir),
    watch,
    counters: cleanup.add(system.openCounters()),
    exec: inSession,
    sysctls: system.sysctls,
    broadcastArp: system.broadcastArp,
    interfaces: () => kernel.interfaces(),
    resolvers: () => resolvers.permitted(),
    adoptsFlannel: options.adoptFlannel,
    ...(runtime !== null && { bootFilter: new NetworksBootFilter(system.root, runtime) }),
  });
  const checked = firewall.check().catch(() => undefined);
  cleanup.add({ close: () => checked });
  return firewall;
}

/** Repairs the firewall's tables, and checks the connections whose start they have not seen. */
function keepRepaired(
  system: System,
  firewall: HostFirewall,
  sockets: LocalSockets,
  log: Log,
  cleanup: Cleanup,
): void {
  const owners = [firewall.tables, firewall.urgentTables];
  const sets = cleanup.add(system.openCounters());
  cleanup.add(new PickupKeeper({ system, owners, sets, sockets, log }));
  const rechecker = cleanup.add(new Rechecker(system, sockets, log));
  for (const owner of owners) cleanup.add(owner.keepRepaired((table) => rechecker.noteRewrite(table)));
}

/** Throws TsflannelError (exit 1) without CAP_NET_ADMIN. */
async function requireNetworkAdmin(system: System): Promise<void> {
  if (await system.hasNetworkAdmin()) return;
  throw TsflannelError.of(
    'no-capability',
    EXIT.failed,
    'Cannot configure the network: this process lacks CAP_NET_ADMIN.',
    'Run the command as root, for example with sudo. In a container, add the NET_ADMIN capability.',
  );
}
