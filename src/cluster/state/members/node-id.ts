/** The id of a host. Pure. */
import type { Brand } from '../../../lib/net/brand.ts';
import { accepts, type Parser, text } from '../../../lib/text/strict-json.ts';

/** The permanent id of a host: the first 32 hex digits of the SHA-256 of its public identity key (SPKI DER). */
export type NodeId = Brand<string, 'NodeId'>;

export const nodeId = text(/^[0-9a-f]{32}$/) as Parser<NodeId>;

export function toNodeId(text: string): NodeId {
  if (!accepts(nodeId, text)) throw new TypeError(`not a node id: ${text}`);
  return text;
}
