/**
 * Reduces a Node object to the few fields that the network depends on, so that a heartbeat does not count as a
 * change. Pure.
 */
import { openObject, text } from '../../lib/text/strict-json.ts';

/** The annotations without their prefix. All but the last three are flannel's. */
export const ANNOTATIONS = [
  'kube-subnet-manager',
  'backend-type',
  'backend-data',
  'backend-v6-data',
  'public-ip',
  'public-ipv6',
  'public-ip-overwrite',
  'public-ipv6-overwrite',
  'node-public-ip',
  'node-public-ipv6',
  'bond-macs',
  'source-ips',
  'behind-nat',
] as const;
export type Annotation = (typeof ANNOTATIONS)[number];
export type Annotations = Readonly<Partial<Record<Annotation, string>>>;

/**
 * The fields of a Node that the network needs. They are not validated yet, so that one bad Node cannot make a whole
 * list fail.
 */
export interface KubeNode {
  readonly name: string;
  /** The creation time, as RFC 3339 in UTC, which sorts as text. */
  readonly createdAt: string;
  readonly podCidrs: readonly string[];
  readonly annotations: Annotations;
  /** Whether the condition NetworkUnavailable is missing, true, or still flannel's. */
  readonly needsCondition: boolean;
  /** False if the condition Ready is False or Unknown. True if the Node lacks that condition. */
  readonly isReady: boolean;
}

export const NODE_NAME: RegExp = /^[A-Za-z0-9][\w.-]{0,252}$/;
const VALUE_LENGTH_MAX = 1_024;
/** Kubernetes allows one podCIDR for each address family. */
const POD_CIDRS_MAX = 2;

const nodeName = openObject({ metadata: openObject({ name: text(NODE_NAME) }) });

/** Extracts a `KubeNode` from a Node object. Throws DecodeError only if the object has no name. */
export function parseNode(object: unknown, prefix: string): KubeNode {
  const { name } = nodeName(object).metadata;
  const annotations: Partial<Record<Annotation, string>> = {};
  for (const key of ANNOTATIONS) {
    const value = textOf(fieldAt(object, 'metadata', 'annotations', prefix + key));
    if (value !== '') annotations[key] = value;
  }
  const listed = itemsOf(fieldAt(object, 'spec', 'podCIDRs')).slice(0, POD_CIDRS_MAX);
  const podCidrs = listed.length > 0 ? listed : [fieldAt(object, 'spec', 'podCIDR')];
  const conditions = itemsOf(fieldAt(object, 'status', 'conditions'));
  const conditionOf = (type: string): unknown => conditions.find((each) => fieldAt(each, 'type') === type);
  const network = conditionOf('NetworkUnavailable');
  return {
    name,
    createdAt: textOf(fieldAt(object, 'metadata', 'creationTimestamp')),
    podCidrs: podCidrs.map(textOf).filter((cidr) => cidr !== ''),
    annotations,
    needsCondition: fieldAt(network, 'status') !== 'False' || fieldAt(network, 'reason') === 'FlannelIsUp',
    isReady: (fieldAt(conditionOf('Ready'), 'status') ?? 'True') === 'True',
  };
}

function fieldAt(object: unknown, ...path: readonly string[]): unknown {
  let value = object;
  for (const key of path)
    value = typeof value === 'object' && value !== null ? Reflect.get(value, key) : undefined;
  return value;
}

function itemsOf(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : [];
}

/** A field's string, or an empty one for another type. An overlong value is replaced with text that no later check accepts. */
function textOf(value: unknown): string {
  if (typeof value !== 'string') return '';
  return value.length <= VALUE_LENGTH_MAX ? value : `(${value.length} characters)`;
}
