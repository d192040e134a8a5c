/**
 * Creates the record of this host for `doctor`: asks the agent, and reads the disk, the kernel, the firewall and Docker.
 * It changes nothing. A part that cannot be read is recorded as unknown, with the reason. Every part is bounded in time
 * and size.
 */

import { hostname, networkInterfaces } from 'node:os';
import { join } from 'node:path';
import { nodeDirectory, nodeRecordFile, snapshotOf } from '../../cluster/state/leases/node-record.ts';
import {
  AGENT_OPTIONS_FILE,
  type AgentOptions,
  readAgentOptions,
  resolveAgentOptions,
} from '../../config/agent-options.ts';
import { readInitPeers } from '../../config/setup-record.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { orThrow } from '../../lib/errors.ts';
import { programVersion } from '../../lib/program/version.ts';
import { exec } from '../../linux/firewall/exec.ts';
import { HOST_RULES } from '../../linux/firewall/read/rules-reader.ts';
import { findUnloadableRulesets } from '../../linux/firewall/saved-rulesets.ts';
import { HostFiles } from '../../linux/foreign-files.ts';
import { isKernelLocked } from '../../linux/netlink/firewall/kernel-lock.ts';
import { NetlinkKernel } from '../../linux/netlink/routing/kernel.ts';
import { readConntrackUsage } from '../../linux/proc/conntrack-usage.ts';
import {
  type EngineNetwork,
  readEngineInfo,
  readNetworksAndContainers,
  readStranded,
} from '../../runtime/engine/engine.ts';
import { EngineClient, EngineError, isAbsent } from '../../runtime/engine/engine-client.ts';
import { DEFAULT_SOCKET, engineSocket, isEngineRunning } from '../../runtime/engine/engine-socket.ts';
import { otherSocketProblems } from '../../runtime/engine/other-socket.ts';
import { readConfiguredBip } from '../../runtime/startup/configured-bip.ts';
import { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { readStartProblems } from '../../runtime/startup/start-problems.ts';
import { readHostSettings } from '../host/host-settings.ts';
import type { FirewallReader } from '../host/read-closed-ports.ts';
import { findIpv6Publishers } from './checks/ipv6-clients.ts';
import { expectedNeeds } from './expected.ts';
import { type EngineRecord, type HostRecord, isUnknown, missesAgent, type Part } from './host-record.ts';
import { probeAgents } from './probe-agents.ts';
import { isServiceDisabled, readAgent } from './read-agent.ts';
import {
  membershipOfNode,
  readDisk,
  readMembership,
  readSnapshot,
  readSubnetFileRecord,
} from './read-disk.ts';
import { readFirewall, readKernel } from './read-kernel.ts';

const ENGINE_TIMEOUT_MS = 10_000;

export interface ReadOptions {
  readonly dataDir: string;
  readonly runDir: string;
  /** The path of subnet.env; null for the path in the stored options. */
  readonly subnetFile: string | null;
  readonly environment: Readonly<Record<string, string | undefined>>;
  /** How long to wait for an agent that does not respond. */
  readonly timeoutMs: number;
}

const FIREWALL_READER: FirewallReader = {
  readRules: (family) => HOST_RULES.read(family),
  networkInterfaces,
};

/** Collects the host record for `doctor`. Throws a TsflannelError if this user may not use the control socket. */
export async function readHostRecord(given: ReadOptions): Promise<HostRecord> {
  const record = await readInDirectories(given);
  const dataDir = record.agent.state === 'running' ? record.agent.dataDir : undefined;
  if (dataDir === undefined || !missesAgent(record)) return record;

  // Retry with the agent's data directory, but check the result: an agent in a container reports the path as it is
  // inside that container.
  const ofAgent = await readInDirectories({ ...given, dataDir });
  return missesAgent(ofAgent) ? record : ofAgent;
}

async function readInDirectories(given: ReadOptions): Promise<HostRecord> {
  const { runDir, subnetFile, environment, timeoutMs } = given;
  const node = await nodeRecordFile(runDir)
    .read()
    .catch(() => null);
  const dataDir = node === null ? given.dataDir : nodeDirectory(runDir);
  const agentOptions = await optionsOf(dataDir, subnetFile);
  const { ipMasq, iptablesForwardRules: forwardRules } = agentOptions;
  const port = node === null ? agentOptions.port : 0;
  const [agent, { record: membership, known }, disk, firewall, engine, bip] = await Promise.all([
    readAgent({ dataDir, runDir, timeoutMs, openKernel: () => NetlinkKernel.open() }),
    node === null ? readMembership(dataDir) : membershipOfNode(node),
    readDisk(dataDir),
    readFirewall(runDir),
    node === null ? readEngine(environment) : { value: null },
    engineSocket(environment).path === DEFAULT_SOCKET ? readConfiguredBip(new DockerUnit()) : null,
  ]);
  const snapshot = node?.leases ? snapshotOf(node.leases) : await readSnapshot(dataDir, membership);
  const kernel = await readKernel(dataDir, agentOptions, snapshot);
  const options = { port, ipMasq, forwardRules };
  const initPeers = await readInitPeers(dataDir);
  const needs = expectedNeeds({ snapshot, membership, agent, ...kernel, options }, initPeers);
  const nodeId = membership.state === 'member' ? membership.nodeId : null;
  const members = agent.state === 'running' ? (agent.members ?? []) : [];
  const host = 'value' in kernel.interface ? kernel.interface.value.host : null;
  const addresses = host === null ? [] : [host.address, host.address6];
  const startProblems = await readStartProblems({
    unit: new DockerUnit(),
    addresses: 'value' in kernel.kernel ? kernel.kernel.value.state.addresses : [],
    environment,
  });
  const isDockerMissed = node === null && (isUnknown(engine) || engine.value === null);
  const socketProblems = isDockerMissed ? await otherSocketProblems(engineSocket(environment)) : [];
  const dockerStart = [...startProblems, ...socketProblems];
  const unloadableRulesets = await findUnloadableRulesets({ root: '/', exec });
  return {
    takenAt: new Date().toISOString(),
    version: programVersion(),
    dataDir,
    runDir,
    agent,
    ...(isKernelLocked() && { isKernelLocked: true }),
    ...(membership.state === 'member' && (await isServiceDisabled(dataDir)) && { isServiceDisabled: true }),
    disk,
    membership,
    snapshot,
    firewall,
    engine,
    ...(engineSocket(environment).isSnap && { isSnap: true }),
    ...(bip !== null && { bip }),
    ...(dockerStart.length > 0 && { dockerStart }),
    ...(unloadableRulesets.length > 0 && { unloadableRulesets }),
    ...kernel,
    options,
    subnetFile: await readSubnetFileRecord(agentOptions.subnetFile, dataDir, snapshot),
    conntrack: readConntrackUsage(),
    hostSettings:
      needs === null
        ? { unknown: 'this host has no subnet to check' }
        : { value: await readHostSettings(new HostFiles(), needs, FIREWALL_READER) },
    contacts: await probeAgents({ nodeId, port, addresses }, known, members),
  };
}

/**
 * The stored options that the agent was started with. Falls back to the defaults if the options file is damaged; the
 * agent reports that damage itself.
 */
async function optionsOf(dataDir: string, subnetFile: string | null): Promise<AgentOptions> {
  const stored = await readAgentOptions(join(dataDir, AGENT_OPTIONS_FILE)).catch(() => ({}));
  const flags = subnetFile === null ? {} : { 'subnet-file': [subnetFile] };
  return orThrow(resolveAgentOptions({ flags, stored, hostName: hostname() })).options;
}

/** Removes labels and options that other programs have set, because they may hold secrets. */
function withoutForeignLabels(network: EngineNetwork): EngineNetwork {
  const options = Object.entries(network.options).filter(([name]) => name.startsWith('com.docker.network.'));
  const labels = Object.entries(network.labels).filter(([name]) => name.startsWith('io.tsflannel.'));
  return { ...network, labels: Object.fromEntries(labels), options: Object.fromEntries(options) };
}

async function readEngine(environment: ReadOptions['environment']): Promise<Part<EngineRecord | null>> {
  const socket = engineSocket(environment);
  if (!(await isEngineRunning(socket))) return { value: null };
  try {
    using client = await EngineClient.connect(socket.path, deadline(ENGINE_TIMEOUT_MS));
    const { networks, containers, unreadable } = await readNetworksAndContainers(client);
    const stranded = await readStranded(client, { networks, containers, unreadable });
    const info = await readEngineInfo(client);
    const ipv6Publishers = findIpv6Publishers(containers, networks);
    const state = { ...info, stranded, unreadable, networks: networks.map(withoutForeignLabels) };
    return { value: { ...state, ...(ipv6Publishers.length > 0 && { ipv6Publishers }) } };
  } catch (error) {
    if (!(error instanceof EngineError)) throw error;
    return isAbsent(error) ? { value: null } : { unknown: error.message };
  }
}
