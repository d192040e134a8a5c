/** An AgentApi that answers everything from fixed data; a test replaces the methods it is about. */

import { once } from 'node:events';
import { onTestFinished } from 'vitest';
import { serveControl } from '../../../src/agent/control/server.ts';
import { composeOverview } from '../../../src/api/overview.ts';
import type { AgentApi, Call, MethodName } from '../../../src/api/protocol.ts';
import type { NodeRef } from '../../../src/api/status.ts';
import { buildStatus } from '../../../src/diagnose/status/health.ts';
import { EXIT, TsflannelError, type UserError } from '../../../src/lib/errors.ts';
import type { HttpServer } from '../../../src/lib/http-server.ts';
import type { Log, LogFields } from '../../../src/lib/logging/log.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { healthy } from '../samples/status.ts';
import { fakeUserError } from './fake-error.ts';

export const hostA: NodeRef = { id: 'a'.repeat(32), name: 'host-a' };

export const hostB: NodeRef = { id: 'b'.repeat(32), name: 'host-b' };

export const config: object = {
  EnableIPv4: true,
  EnableIPv6: false,
  EnableNFTables: false,
  Network: '10.5.0.0/16',
  SubnetLen: 24,
  SubnetMin: '10.5.1.0',
  SubnetMax: '10.5.255.0',
  Backend: { Type: 'host-gw', Fallback: 'vxlan', VNI: 1, Port: 8472, MTU: 0 },
};

const token = { id: '0123456789', role: 'learner', expiresAt: '2026-11-23T10:00:00.000Z' } as const;

const service = { name: 'backend', network: 'shop', address: toIp('10.6.0.7'), project: null, replicas: [] };
const network = {
  id: '00000000aa',
  name: 'shop',
  subnet: toCidr('10.6.0.0/16'),
  internal: false,
  hosts: [],
  notices: [],
};

export function fakeAgent(overrides: Partial<AgentApi> = {}): AgentApi {
  return {
    version: async () => ({ version: '1.0.0', pid: 2 ** 22 + 1 }),
    contact: async () => ({ name: hostA.name }),
    status: async () => buildStatus(healthy),
    wait: async () => buildStatus(healthy),
    overview: (_, call) => composeOverview((method, params) => fakeAgent(overrides)[method](params, call)),
    hostVersions: async () => [],
    hostStatus: async ({ id }) =>
      id === hostA.id ? { status: buildStatus(healthy), reason: null } : { status: null, reason: 'silent' },
    members: async () => ({
      data: [
        {
          ...hostA,
          publicIp: '10.0.0.11',
          role: 'voter',
          leader: true,
          lastContactMs: null,
          matchIndex: 815,
        },
        {
          ...hostB,
          publicIp: '10.0.0.12',
          role: 'learner',
          leader: false,
          lastContactMs: 120,
          matchIndex: 810,
        },
      ],
      staleMs: 0,
    }),
    leases: async () => ({
      data: [
        {
          subnet: '10.5.42.0/24',
          ipv6Subnet: null,
          nodeId: hostA.id,
          nodeName: 'host-a',
          publicIp: '10.0.0.11',
          backendType: 'host-gw',
          backendData: { VNI: 1, VtepMAC: '02:00:00:00:00:01' },
          expiresAt: '2026-11-23T10:00:00.000Z',
          reserved: false,
          state: 'active',
        },
      ],
      staleMs: 0,
    }),
    routes: async () => [
      {
        dst: '10.5.23.0/24',
        via: '10.0.0.12',
        dev: 'eth0',
        state: 'installed',
        owner: 'tsflannel',
        peer: 'host-b',
      },
    ],
    why: async ({ ip, from }) => ({
      facts: {
        ip,
        from,
        host: hostA.name,
        path: null,
        here: null,
        there: null,
        ping: null,
        owner: { kind: 'none', reservedFor: null },
      },
      conclusion: {
        kind: 'cause',
        code: 'no-lease',
        text: 'No host holds it.',
        fix: 'See "tsflannel leases".',
      },
    }),
    names: async () => [
      {
        name: 'web.host-b.tsflannel.internal',
        names: ['web'],
        kind: 'container',
        nodeName: hostB.name,
        addresses: ['10.5.23.2'],
      },
    ],
    hostWhy: (params, call) => fakeAgent().why(params, call),
    placements: async () => [],
    catchUp: async () => ({}),
    memberPorts: async () => [],
    hostChecks: async () => [],
    applications: async () => ({
      hosts: [
        { ...hostA, state: 'ok', lastSeen: null, truncated: false, warnings: [], hidesBridgeTraffic: false },
      ],
      containers: [],
      connections: [],
      truncated: false,
      restricted: false,
    }),
    ping: async ({ target }) => ({
      ip: target,
      node: hostB,
      source: '10.5.42.0',
      result: 'answered',
      rttMs: 0.31,
      path: 'direct',
      mtu: 1500,
    }),
    configGet: async () => ({ data: { revision: 1, config }, staleMs: 0 }),
    configSet: async ({ yes }) => ({
      revision: 2,
      changes: [{ key: 'Backend.Type', from: 'host-gw', to: 'vxlan' }],
      moved: yes ? [{ node: hostB, subnets: ['10.5.23.0/24'] }] : [],
    }),
    configRollback: async ({ revision }) => ({ revision: revision + 2, changes: [], moved: [] }),
    rekey: async () => ({ publicKey: Buffer.alloc(32, 1).toString('base64') }),
    configHistory: async () => ({
      data: [
        {
          revision: 2,
          at: '2026-11-23T10:00:00.000Z',
          by: hostB,
          changes: [
            { key: 'Backend.MTU', from: 0, to: 1400 },
            { key: 'Backend.Fallback', from: 'vxlan', to: null },
          ],
          config,
        },
        { revision: 1, at: '2026-11-22T10:00:00.000Z', by: null, changes: [], config },
      ],
      staleMs: 0,
    }),
    leaseReserve: async ({ subnet }) => ({ subnet, node: hostB, holds: '10.5.23.0/24' }),
    leaseRelease: async ({ subnet, yes }) => ({
      subnet,
      node: hostB,
      reservation: !yes,
      lease: yes ? 'active' : null,
      keptBy: null,
    }),
    leaseHistory: async ({ subnet }) => ({
      data: [
        {
          subnet: subnet ?? '10.5.23.0/24',
          nodeId: hostB.id,
          nodeName: 'host-b',
          from: '2026-11-23T10:00:00.000Z',
          until: null,
        },
      ],
      staleMs: 0,
    }),
    tokenCreate: async ({ role, uses }) => ({
      ...token,
      role,
      usesLeft: uses,
      token: 'tsf1.0123456789.digest.secret',
      joinCommand: 'tsflannel join tsf1.0123456789.digest.secret 10.0.0.11',
    }),
    networkCreate: async () => network,
    networkList: async () => ({ data: [], staleMs: 0 }),
    networkInspect: async () => network,
    networkUpdate: async () => network,
    networkRemove: async () => network,
    serviceList: async () => [service],
    serviceInspect: async () => service,
    serviceRemove: async () => service,
    portAdd: async () => [],
    portList: async () => [],
    portRemove: async ({ ports }) => ({ removed: ports, unconfirmed: [] }),
    portWhy: async () => null,
    tokenList: async () => ({ data: [{ ...token, usesLeft: null }], staleMs: 0 }),
    tokenRevoke: async ({ id }) => ({ id }),
    snapshotSave: async () => ({
      data: { nodeId: hostA.id, term: 4, voters: [1], state: {} },
      staleMs: 0,
    }),
    memberRole: async ({ role }) => ({ node: hostB, role, pending: null }),
    memberRemove: async ({ yes }) => ({ node: hostB, subnet: '10.5.23.0/24', released: yes }),
    memberGone: async () => ({ hosts: [], forwardedPorts: [], missingVoters: [] }),
    memberPrune: async () => ({ hosts: [], forwardedPorts: [], missingVoters: [] }),
    memberDrain: async ({ drained }) => ({
      node: hostB,
      drained,
      unconfirmed: drained ? [{ id: 'c', name: 'host-c' }] : [],
      withdrawn: [],
      remaining: drained ? ['db'] : [],
      neededForQuorum: drained,
    }),
    transferLeader: async () => ({ leader: hostB }),
    leaveCheck: async () => ({}),
    leave: async () => ({ node: hostA, subnet: '10.5.42.0/24' }),
    logLevel: async ({ level }) => ({ level: level ?? 'info' }),
    resync: async () => ({}),
    shutdown: async () => ({}),
    ...overrides,
  };
}

export interface ServedAgent extends HttpServer {
  /** The parameters of every call of a method so far. */
  asked(method: MethodName): readonly unknown[];
}

/** Serves a fake agent on the control socket in `runDir` until the running test ends. */
export async function serveFakeAgent(
  runDir: string,
  overrides: Partial<AgentApi> = {},
): Promise<ServedAgent> {
  const calls: { readonly method: string; readonly params: unknown }[] = [];
  const recording = Object.entries(fakeAgent(overrides)).map(([method, answer]) => [
    method,
    (params: never, call: Call) => {
      calls.push({ method, params });
      return answer(params, call);
    },
  ]);
  const server = await serveControl(runDir, Object.fromEntries(recording), recordingLog().log);
  onTestFinished(() => server.close());
  return {
    ...server,
    asked: (name) => calls.filter(({ method }) => method === name).map(({ params }) => params),
  };
}

/** A method that always throws this refusal. */
export function refusing(...refusal: Parameters<typeof fakeUserError>): () => Promise<never> {
  return () => Promise.reject(new TsflannelError(fakeUserError(...refusal)));
}

/** The refusal that a promise is rejected with. Throws if it is fulfilled, or rejected with another error. */
export async function userErrorOf(work: Promise<unknown>): Promise<UserError> {
  const error = await work.catch((reason: unknown) => reason);
  if (error instanceof TsflannelError) return error.refusal;
  throw new Error('it was not refused', { cause: error });
}

export const noQuorum: TsflannelError = new TsflannelError(
  fakeUserError(
    'no-quorum',
    EXIT.noQuorum,
    'No leader among 3 voters; missing: host-b.',
    'Bring host-b back.',
  ),
);

export interface LoggedEvent {
  readonly event: string;
  readonly fields: LogFields;
}

export function recordingLog(): { readonly log: Log; readonly events: readonly LoggedEvent[] } {
  const events: LoggedEvent[] = [];
  const record = (event: string, _: string, fields: LogFields = {}): void => {
    events.push({ event, fields });
  };
  return { log: { error: record, warn: record, info: record, debug: record }, events };
}

/** A method that waits until its caller's time is over, and then refuses with `noQuorum`. */
export async function waitsForQuorum(_: unknown, { signal }: Call): Promise<never> {
  if (!signal.aborted) await once(signal, 'abort');
  throw noQuorum;
}
