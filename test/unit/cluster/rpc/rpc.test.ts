/** Requests and answers are read back as they were written, and malformed ones are refused. */

import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import {
  encodeRpc,
  parseRpcAnswer,
  parseRpcRequest,
  type RpcAnswer,
  type RpcRequest,
} from '../../../../src/cluster/rpc/rpc.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { bytesUpTo } from '../../../support/samples/random-bytes.ts';
import { knownVoter, probeAnswer } from '../fixtures.ts';

const json = (value: unknown): Buffer => Buffer.from(JSON.stringify(value));

const join: RpcRequest = {
  method: 'join',
  requestId: 'r'.repeat(36),
  tokenId: '0123456789',
  secret: 's'.repeat(43),
  publicKey: 'cHVibGlj',
  proof: 'cHJvb2Y=',
  name: 'host-b',
  address: toIp('10.0.0.12'),
  port: 6473,
  role: null,
  featureLevel: 5,
};
const rejoin: RpcRequest = {
  method: 'rejoin',
  requestId: 'rejoin-2',
  retired: toReplicaId(2),
  publicKey: 'cHVibGlj',
  proof: 'cHJvb2Y=',
};
const joined: RpcAnswer = {
  kind: 'joined',
  clusterId: 'c'.repeat(32),
  epoch: 1,
  replicaId: toReplicaId(2),
  nodeCert: 'node',
  caCert: 'ca',
  known: [knownVoter(1)],
};
const requests: RpcRequest[] = [
  { method: 'probe' },
  join,
  { method: 'propose', command: { kind: 'token-revoke', tokenId: '0123456789' } },
  { method: 'ca-key' },
  rejoin,
  { method: 'return-leases', requestId: 'r', publicKey: 'cHVibGlj', proof: 'cHJvb2Y=' },
  { method: 'read-index' },
  { method: 'clock' },
  { method: 'transfer-leadership', target: null },
  { method: 'transfer-leadership', target: toReplicaId(3) },
  { method: 'host-view', version: 1, src: toIp('10.5.1.2'), dst: toIp('10.5.2.2'), way: 'vxlan' },
  { method: 'whereabouts', replicas: [toReplicaId(2), toReplicaId(3)] },
  { method: 'status', of: toReplicaId(2) },
];
const answers: RpcAnswer[] = [
  probeAnswer({ leader: { host: '10.0.0.12', port: 6473 }, missing: ['host-c'], proof: 'cHJvb2Y=' }),
  joined,
  { kind: 'applied', index: 7, result: { kind: 'token-revoked', tokenId: '0123456789' } },
  { kind: 'leases-returned', subnets: [toCidr('10.5.3.0/24')] },
  { kind: 'ca-key', caKey: 'pem' },
  { kind: 'read-index', index: 7 },
  { kind: 'clock', time: toClusterTime(7), basis: 'measured' },
  { kind: 'transferred', leader: toReplicaId(3) },
  { kind: 'host-view', view: { host: 'b' } },
  {
    kind: 'whereabouts',
    known: [{ replica: toReplicaId(2), endpoint: { host: '10.0.0.12', port: 6473 } }],
  },
  { kind: 'not-leader', leader: null },
  { kind: 'uncertain' },
  { kind: 'refused', refusal: { code: 'no', exitCode: 6, text: 'No.', fix: 'Do not.' } },
];

describe('the RPC codec', () => {
  it.each(requests)('round-trips the request %o', (request) => {
    expect(parseRpcRequest(encodeRpc(request))).toEqual(request);
  });

  it.each(answers)('round-trips the response %o', (answer) => {
    expect(parseRpcAnswer(encodeRpc(answer))).toEqual(answer);
  });

  it('carries commands and results as text', () => {
    const command = '{"kind":"token-revoke","time":0,"tokenId":"0123456789","version":1}';
    const result = '{"kind":"token-revoked","tokenId":"0123456789"}';
    const texts = [...requests, ...answers].map((message) => Buffer.from(encodeRpc(message)).toString());
    expect(texts).toContain(JSON.stringify({ method: 'propose', command }));
    expect(texts).toContain(JSON.stringify({ kind: 'applied', index: 7, result }));
  });

  it('ignores the fields of a newer version', () => {
    expect(parseRpcRequest(json({ ...join, added: 1 }))).toEqual(join);
    expect(parseRpcAnswer(json({ ...joined, added: 1 }))).toEqual(joined);
  });

  const at = (endpoint: unknown) => ({ known: [{ replica: 2, endpoint }] });
  it.each<[string, readonly object[]]>([
    ['join', [{ address: '10.0.0.256' }, { port: 0 }, { role: 'king' }, { name: 7 }]],
    ['join', [{ requestId: 'x'.repeat(65) }]],
    ['rejoin', [{ retired: 0 }, { requestId: 7 }, { publicKey: 'x'.repeat(257) }, { proof: null }]],
    ['propose', [{ command: '{}' }, { command: 7 }]],
    ['whereabouts', [{ replicas: [0] }, { replicas: 'b' }, { replicas: Array(65).fill(1) }]],
    ['transfer-leadership', [{ target: 0 }, { target: 'b' }, { target: undefined }]],
    ['host-view', [{ version: 2 }, { src: 'x' }, { dst: 7 }, { way: 'down' }, { dst: undefined }]],
  ])('rejects the request %s with an invalid field', (method, changes) => {
    const valid = requests.find((request) => request.method === method) ?? expect.unreachable();
    for (const change of changes) expect(parseRpcRequest(json({ ...valid, ...change }))).toBeUndefined();
  });

  it.each<[string, readonly object[]]>([
    ['joined', [{ replicaId: 0 }, { replicaId: 1.5 }, { known: [{}] }, { epoch: '1' }]],
    ['whereabouts', [at(null), at({ host: 'b', port: 1 }), at({ host: '10.0.0.1', port: 0 })]],
    ['host-view', [{ view: [] }]],
    ['read-index', [{ index: 1.5 }]],
    ['transferred', [{ leader: null }]],
  ])('rejects the response %s with an invalid field', (kind, changes) => {
    const valid = answers.find((answer) => answer.kind === kind) ?? expect.unreachable();
    for (const change of changes) expect(parseRpcAnswer(json({ ...valid, ...change }))).toBeUndefined();
  });

  it('never throws on arbitrary input', async () => {
    const valid = [...requests, ...answers].map((message) => JSON.parse(encodeRpc(message).toString()));
    const oneFieldChanged = fc
      .constantFrom(...valid)
      .chain((message) =>
        fc
          .tuple(fc.constantFrom(...Object.keys(message)), fc.jsonValue())
          .map(([key, value]) => ({ ...message, [key]: value })),
      );
    const hostile = fc.oneof(bytesUpTo(256), fc.jsonValue().map(json), oneFieldChanged.map(json));
    await fc.assert(
      fc.property(hostile, (bytes) => {
        parseRpcRequest(bytes);
        parseRpcAnswer(bytes);
      }),
      { numRuns: 500 },
    );
  });
});
