/** Fuzz targets of the agent: its input from other hosts, users, files, container engines and firewalls. */

import { createHash } from 'node:crypto';
import * as fc from 'fast-check';
import { toReplicaId, toTerm } from '../../../raft/core/types.ts';
import { isMethodName, isRequest, METHODS } from '../../../src/api/protocol.ts';
import { formatToken, parseToken } from '../../../src/cluster/admission/token.ts';
import { parseClusterFile } from '../../../src/cluster/cluster-file.ts';
import { parseRpcAnswer, parseRpcRequest } from '../../../src/cluster/rpc/rpc.ts';
import {
  decodeCommand,
  decodeResult,
  encodeCommand,
  encodeResult,
  UnknownCommandError,
} from '../../../src/cluster/state/command.ts';
import { parseFlannelDump } from '../../../src/cluster/state/leases/flannel-dump.ts';
import { LEASE_CACHE_FORMAT } from '../../../src/cluster/state/leases/lease-cache.ts';
import {
  decodeSnapshotFile,
  encodeSnapshotFile,
  SnapshotFileError,
} from '../../../src/cluster/state/snapshot-file.ts';
import { decodeState, encodeState, view } from '../../../src/cluster/state/state.ts';
import { AGENT_OPTIONS_FORMAT } from '../../../src/config/agent-options.ts';
import { parseNetworkConfig } from '../../../src/config/network-config.ts';
import { parseAddressList, parseDuration } from '../../../src/config/user-input.ts';
import { parseDockerBridges } from '../../../src/dataplane/firewall/inspection/docker-nftables.ts';
import { parseIpsetEntries, parseSections } from '../../../src/diagnose/host/formats.ts';
import { encodeFile } from '../../../src/lib/files/state-file.ts';
import { parseCidr } from '../../../src/lib/net/cidr.ts';
import { parseIp } from '../../../src/lib/net/ip.ts';
import { parseMac } from '../../../src/lib/net/mac.ts';
import { canonicalJson, DecodeError } from '../../../src/lib/text/strict-json.ts';
import { parseTables } from '../../../src/linux/firewall/iptables/iptables-text.ts';
import { parseNftRuleset } from '../../../src/linux/firewall/nft/nft-chains.ts';
import { parseSubnetFile } from '../../../src/runtime/startup/subnet-file.ts';
import { decodeFile } from '../../support/decode-file.ts';
import { acquireCommand, cluster, node } from '../../support/samples/cluster-state.ts';
import { command } from '../../support/samples/state-commands.ts';
import { ofText, type Target, throwing } from './target.ts';

const replica = cluster(3);
for (const n of [1, 2, 3]) replica.expect('acquired', acquireCommand(n));
const { state } = replica;

const SNAPSHOT_DIGEST_BYTES = 32;

function withDigest(bytes: Buffer): Buffer {
  const body = bytes.subarray(0, Math.max(0, bytes.length - SNAPSHOT_DIGEST_BYTES));
  return Buffer.concat([body, createHash('sha256').update(body).digest()]);
}

/** Recomputes the digest of a JSON document `{ body, sha256 }`; bytes that are no such document stay unchanged. */
function withBodyDigest(bytes: Buffer): Buffer {
  try {
    const { body } = JSON.parse(bytes.toString('utf8'));
    return Buffer.from(
      canonicalJson({ body, sha256: createHash('sha256').update(canonicalJson(body)).digest('hex') }),
    );
  } catch {
    return bytes;
  }
}

const rpc = (value: object): Buffer => Buffer.from(JSON.stringify(value));
const joinRequest = {
  method: 'join',
  requestId: 'a'.repeat(32),
  tokenId: '0123456789',
  secret: 's'.repeat(43),
  publicKey: 'cHVibGlj',
  proof: 'cHJvb2Y=',
  name: 'host-b',
  address: '10.0.0.2',
  port: 6473,
  role: null,
  featureLevel: 5,
};
const known = [{ replicaId: 1, nodeId: 'a'.repeat(32), endpoint: { host: '10.0.0.1', port: 6473 } }];
const member = {
  format: 1,
  state: 'member',
  clusterId: 'c'.repeat(32),
  epoch: 1,
  replicaId: 3,
  caCert: 'ca',
  nodeCert: 'node',
  known,
  announced: true,
};

/** Validates a request as the control server does before it calls the method. */
function readRequest(text: string): void {
  try {
    const value: unknown = JSON.parse(text);
    if (isRequest(value) && isMethodName(value.method)) METHODS[value.method].params(value.params);
  } catch (error) {
    if (!(error instanceof SyntaxError || error instanceof DecodeError)) throw error;
  }
}

const IPTABLES = [
  '*filter\n:INPUT ACCEPT [0:0]\n:FORWARD DROP [3:180]\n:TSFLANNEL-FORWARD - [0:0]\n-A FORWARD -j TSFLANNEL-FORWARD\n-A TSFLANNEL-FORWARD -d 10.5.0.0/16 -m comment --comment "a \\"b\\" c" -j ACCEPT\nCOMMIT\n',
];
const NFT = [
  'table ip docker-bridges {\n\tchain filter-FORWARD {\n\t\ttype filter hook forward priority filter; policy drop;\n\t\tmeta mark & 0x1 == 0x1 accept\n\t\toifname vmap @filter-forward-out-jumps\n\t}\n\tchain raw-PREROUTING {\n\t\ttype filter hook prerouting priority raw; policy accept;\n\t\tip daddr 10.5.1.2 iifname != "docker0" drop\n\t}\n}\n',
];

const NETWORK_TARGETS: readonly Target[] = [
  throwing(
    'request between hosts',
    [
      joinRequest,
      { method: 'certificate' },
      { method: 'propose', command: Buffer.from(encodeCommand(acquireCommand(1))).toString() },
      { method: 'transfer-leadership', target: 3 },
      { method: 'rejoin', requestId: 'r', retired: 2, publicKey: 'a', proof: 'b' },
    ].map(rpc),
    parseRpcRequest,
    [],
  ),
  throwing(
    'answer between hosts',
    [
      { kind: 'applied', index: 3, result: '{"kind":"ca-set"}' },
      { kind: 'not-leader', leader: 3, endpoint: { host: '10.0.0.1', port: 6473 } },
      { kind: 'read-index', index: 7 },
      { kind: 'joined', known },
      { kind: 'certificate', nodeCert: 'node', caCert: 'ca' },
      {
        kind: 'probe',
        state: 'member',
        clusterId: 'c',
        epoch: 1,
        address: '10.0.0.1',
        peers: [],
        proof: 'cHJvb2Y=',
      },
    ].map(rpc),
    parseRpcAnswer,
    [],
  ),
  ofText(
    'request of the command line',
    [
      JSON.stringify({
        version: 1,
        method: 'tokenCreate',
        params: { role: 'voter', ttlMs: 1_000, uses: null },
        timeoutMs: 5,
      }),
      JSON.stringify({
        version: 1,
        method: 'memberRole',
        params: { node: 'host-b', role: 'learner' },
        timeoutMs: 5,
      }),
    ],
    readRequest,
  ),
  ofText(
    'join token',
    [formatToken({ id: '0123456789', caDigest: 'd'.repeat(43), secret: 's'.repeat(43) })],
    parseToken,
  ),
  ofText('IP address', ['10.5.1.2', 'fd05::1', '::ffff:10.0.0.1'], parseIp),
  ofText('CIDR', ['10.5.0.0/16', 'fd05::/56'], parseCidr),
  ofText('MAC address', ['02:00:5e:10:00:01'], parseMac),
  ofText('list of addresses', ['10.0.0.1:6473,[fd05::1]:80,10.0.0.3'], parseAddressList),
  ofText('duration', ['10s', '1h30m', '250ms'], parseDuration),
];

const FILE_TARGETS: readonly Target[] = [
  ofText(
    'cluster.json',
    [
      JSON.stringify(member),
      JSON.stringify({ format: 1, state: 'unfinished', command: 'init', clusterId: 'c', requestId: 'r' }),
    ],
    parseClusterFile,
  ),
  ofText(
    'agent.json',
    [encodeFile(AGENT_OPTIONS_FORMAT, { name: ['host-a'], iface: ['eth0', 'eth1'] })],
    (text) => decodeFile(AGENT_OPTIONS_FORMAT, Buffer.from(text)),
  ),
  ofText(
    'network configuration',
    [
      '{"Network":"10.5.0.0/16","SubnetLen":24,"SubnetMin":"10.5.1.0","Backend":{"Type":"vxlan","VNI":7,"Port":4789,"GBP":true}}',
      '{"EnableIPv6":true,"Network":"10.5.0.0/16","IPv6Network":"fd05::/56","IPv6SubnetLen":64,"Backend":{"Type":"host-gw","Fallback":"none"}}',
    ],
    parseNetworkConfig,
  ),
  ofText(
    "dump of flannel's keys",
    [
      '/n/config\n{"Network":"10.5.0.0/16"}\n/n/subnets/10.5.1.0-24&fd00::-64\n{"PublicIP":"10.0.0.1","PublicIPv6":"fd05::1","BackendData":{"VNI":1,"VtepMAC":"02:00:00:00:00:01"}}\n',
      '{"kvs":[{"key":"L24vY29uZmln","value":"e30="},{"key":"L24vc3VibmV0cy8xMC41LjEuMC0yNA==","value":"eyJQdWJsaWNJUCI6IjEuMi4zLjQifQ=="}]}',
    ],
    parseFlannelDump,
  ),
  ofText(
    'subnet.env',
    [
      'FLANNEL_NETWORK=10.5.0.0/16\nexport FLANNEL_SUBNET="10.5.1.1/24"\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n',
    ],
    parseSubnetFile,
  ),
  throwing(
    'command in the log',
    (await fc.sample(command, { seed: 1, numRuns: 64 })).map(encodeCommand),
    decodeCommand,
    [UnknownCommandError],
    { encode: encodeCommand },
  ),
  throwing(
    'result of a command',
    [
      encodeResult({ kind: 'config-set', revision: 3 }),
      encodeResult({ kind: 'refused', refusal: { code: 'no-lease', exitCode: 1, text: 'No.', fix: 'Yes.' } }),
    ],
    decodeResult,
    [DecodeError],
    { encode: encodeResult },
  ),
  throwing('replicated state', [encodeState(state), encodeState(null)], decodeState, [DecodeError]),
  throwing(
    'snapshot file',
    [
      encodeSnapshotFile({
        savedBy: node(1),
        savedAt: '2026-11-23T10:00:00.000Z',
        staleMs: 12,
        term: toTerm(7),
        voters: [toReplicaId(1)],
        state,
      }),
    ],
    decodeSnapshotFile,
    [SnapshotFileError],
    { repair: withDigest },
  ),
  throwing(
    'lease cache',
    [
      Buffer.from(
        encodeFile(LEASE_CACHE_FORMAT, {
          clusterId: 'c1',
          epoch: 1,
          nodeId: node(2),
          snapshot: view(state, node(2)),
        }),
      ),
    ],
    (bytes) => decodeFile(LEASE_CACHE_FORMAT, bytes),
    [],
    { repair: withBodyDigest },
  ),
];

const HOST_TARGETS: readonly Target[] = [
  ofText('iptables-save', IPTABLES, parseTables),
  ofText('ruleset of nft', NFT, parseNftRuleset),
  ofText("Docker's nftables table", NFT, (text) => parseDockerBridges(parseNftRuleset(text))),
  ofText('networkd.conf', ['[Network]\nManageForeignRoutes=no\n# x\n'], parseSections),
  ofText(
    'ipset of firewalld',
    ['<ipset type="hash:net"><entry>10.0.0.0/24</entry><entry>10.0.1.1-10.0.1.9</entry></ipset>'],
    parseIpsetEntries,
  ),
];

export const AGENT_TARGETS: readonly Target[] = [...NETWORK_TARGETS, ...FILE_TARGETS, ...HOST_TARGETS];
