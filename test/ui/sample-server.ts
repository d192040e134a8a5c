/** The server of the web UI with sample data instead of an agent. */
import { toIp } from '../../src/lib/net/ip.ts';
import { serveUi, type UiQueries, type UiServer } from '../../src/ui/server.ts';
import { applicationsOf } from './sample-applications.ts';
import { hostRef, sampleNetwork } from './sample-network.ts';

const PEERS = [1, 2, 3].map((at) => ({
  ...hostRef(at),
  path: 'direct',
  reason: null,
  rttMs: at / 4,
  loss: 0,
  mtu: 1500,
}));

const DEFAULTS: UiQueries = {
  view: async () => sampleNetwork({ hosts: 3 }),
  applications: async () => applicationsOf([]),
  host: async () => ({
    status: { node: { ...hostRef(0), iface: 'eth0' }, problems: [], peers: PEERS },
    routes: null,
  }),
  why: async (target, host, from) => ({
    kind: 'cause',
    text: `Host ${Number.parseInt(host, 16)} cannot reach ${target} from ${from || 'any container'}.`,
    fix: 'Connect the client to the network of the server.',
  }),
  checks: async () => [{ state: 'ok', findings: [] }],
};

export async function serveSample(queries: Partial<UiQueries>): Promise<UiServer> {
  return await serveUi(toIp('127.0.0.1'), 0, { ...DEFAULTS, ...queries });
}
