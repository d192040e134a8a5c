/**
 * Gathers the record of this host: asks the agent, and looks itself at what needs no agent. It changes nothing. What
 * cannot be looked at is recorded as unknown, with the reason, and never guessed. Every part is bounded in time and
 * size.
 */
import { hostname } from 'node:os';
import { join } from 'node:path';
import {
  AGENT_OPTIONS_FILE,
  type AgentOptions,
  readAgentOptions,
  resolveAgentOptions,
} from '../config/agent-options.ts';
import { call } from '../control/client.ts';
import { deadline } from '../deadline.ts';
import {
  type EngineFacts,
  type EngineNetwork,
  readEngineInfo,
  readNetworks,
  readStranded,
} from '../docker/engine.ts';
import { EngineClient, EngineError, isAbsent } from '../docker/engine-client.ts';
import { engineSocket, isEngineRunning } from '../docker/engine-socket.ts';
import { EXIT, TsflannelError } from '../errors.ts';
import { HostFiles } from '../host/files.ts';
import { readHostSettings } from '../host/host-settings.ts';
import { programVersion } from '../observe/version.ts';
import { askOthers } from './gather-contacts.ts';
import { readDisk, readMembership, readSnapshot, readSubnetFileRecord } from './gather-disk.ts';
import { readFirewall, readKernel } from './gather-kernel.ts';
import { needsOf } from './host-needs.ts';
import type { AgentRecord, HostRecord, Part } from './host-record.ts';

const ENGINE_TIMEOUT_MS = 10_000;

export interface GatherOptions {
  readonly dataDir: string;
  readonly runDir: string;
  /** The path of subnet.env; null for the path in the stored options. */
  readonly subnetFile: string | null;
  readonly environment: Readonly<Record<string, string | undefined>>;
  /** How long to wait for an agent that does not answer. */
  readonly timeoutMs: number;
}

/** Gathers the host record. Throws a TsflannelError if this user may not look at the host. */
export async function gatherHostRecord(options: GatherOptions): Promise<HostRecord> {
  const { dataDir, runDir, subnetFile, environment } = options;
  const agentOptions = await optionsOf(dataDir, subnetFile);
  const { port, ipMasq, iptablesForwardRules: forwardRules } = agentOptions;
  const [agent, membership, disk, firewall, engine] = await Promise.all([
    askAgent(options),
    readMembership(dataDir),
    readDisk(dataDir),
    readFirewall(),
    readEngine(environment),
  ]);
  const { record: member, known } = membership;
  const snapshot = await readSnapshot(dataDir, member);
  const kernel = await readKernel(dataDir, agentOptions, snapshot);
  const nodeId = member.state === 'member' ? member.nodeId : null;
  const needs = needsOf(snapshot, nodeId, kernel.interface, port);
  const members = agent.state === 'running' ? (agent.members ?? []) : [];
  return {
    takenAt: new Date().toISOString(),
    version: programVersion(),
    ...{ dataDir, runDir, agent, disk, membership: member, snapshot, firewall, engine, ...kernel },
    options: { port, ipMasq, forwardRules },
    subnetFile: await readSubnetFileRecord(agentOptions.subnetFile),
    hostSettings:
      needs === null
        ? { unknown: 'this host has no subnet whose needs could be checked' }
        : { value: await readHostSettings(new HostFiles(), needs) },
    contacts: await askOthers(nodeId, known, members, port),
  };
}

/**
 * The options that the agent was started with. If their file is damaged, which the agent itself reports, these are the
 * defaults.
 */
async function optionsOf(dataDir: string, subnetFile: string | null): Promise<AgentOptions> {
  const stored = await readAgentOptions(join(dataDir, AGENT_OPTIONS_FILE)).catch(() => ({}));
  const flags = subnetFile === null ? {} : { 'subnet-file': [subnetFile] };
  const resolved = resolveAgentOptions({ flags, stored, hostName: hostname() });
  if (!resolved.ok) throw new TsflannelError(resolved.refusal);
  return resolved.options;
}

async function askAgent({ runDir, timeoutMs }: GatherOptions): Promise<AgentRecord> {
  try {
    const options = { timeoutMs };
    const { version } = await call(runDir, 'version', {}, options);
    const status = await call(runDir, 'status', {}, options);
    const routes = await call(runDir, 'routes', {}, options);
    const members = await call(runDir, 'members', {}, options).catch(withoutReplica);
    const leases = await call(runDir, 'leases', {}, options).catch(withoutReplica);
    return {
      state: 'running',
      ...{ version, status, routes },
      members: members?.data ?? null,
      leases: leases?.data ?? null,
    };
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    const { code, text } = error.refusal;
    if (code === 'permission-denied') throw error;
    return code === 'agent-not-running' ? { state: 'stopped' } : { state: 'silent', reason: text };
  }
}

/** Turns the refusal of a call that needs a running replica into null. The agent's status says why none runs. */
function withoutReplica(error: unknown): null {
  if (error instanceof TsflannelError && error.refusal.exitCode !== EXIT.timeout) return null;
  throw error;
}

/** Removes labels and options that other programs have set, because they may hold secrets. */
function withoutForeignLabels(network: EngineNetwork): EngineNetwork {
  const options = Object.entries(network.options).filter(([name]) => name.startsWith('com.docker.network.'));
  return { ...network, labels: {}, options: Object.fromEntries(options) };
}

async function readEngine(environment: GatherOptions['environment']): Promise<Part<EngineFacts | null>> {
  const socket = engineSocket(environment);
  if (!(await isEngineRunning(socket))) return { value: null };
  try {
    using client = await EngineClient.connect(socket.path, deadline(ENGINE_TIMEOUT_MS));
    const networks = await readNetworks(client);
    const stranded = await readStranded(client, networks);
    const info = await readEngineInfo(client);
    return { value: { ...info, stranded, networks: networks.map(withoutForeignLabels) } };
  } catch (error) {
    if (!(error instanceof EngineError)) throw error;
    return isAbsent(error) ? { value: null } : { unknown: error.message };
  }
}
