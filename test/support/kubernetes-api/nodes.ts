/** Node objects and annotations, as kubelets, flannel and tsflannel write them. */

export const PREFIX = 'flannel.alpha.coreos.com/';

export interface NodeCondition {
  readonly type: string;
  readonly status: string;
  readonly reason?: string;
}

export interface NodeObject {
  readonly metadata: {
    readonly name: string;
    readonly creationTimestamp?: string;
    readonly resourceVersion?: string;
    readonly annotations?: Readonly<Record<string, string>>;
  };
  readonly spec: { readonly podCIDR?: string | undefined; readonly podCIDRs?: readonly string[] };
  readonly status?: { readonly conditions?: readonly NodeCondition[]; readonly [field: string]: unknown };
}

export interface NodePatch {
  readonly metadata?: { readonly annotations: Readonly<Record<string, string | null>> };
  readonly status?: { readonly conditions: readonly NodeCondition[] };
}

export interface NodeOptions {
  readonly podCIDRs?: readonly string[];
  readonly annotations?: Readonly<Record<string, string>>;
}

export function nodeObject(name: string, { podCIDRs = [], annotations = {} }: NodeOptions = {}): NodeObject {
  return { metadata: { name, annotations }, spec: { podCIDR: podCIDRs[0], podCIDRs } };
}

export interface AgentFacts {
  readonly publicIp: string;
  readonly backendType: string;
  readonly mac?: string;
  /** Left out for a node that runs flannel. */
  readonly linkMtu?: number;
}

export function agentAnnotations({
  publicIp,
  backendType,
  mac,
  linkMtu,
}: AgentFacts): Record<string, string> {
  const data = (mac ?? linkMtu) === undefined ? null : { LinkMTU: linkMtu, VNI: 1, VtepMAC: mac };
  return prefixed({
    'kube-subnet-manager': 'true',
    'backend-type': backendType,
    'backend-data': JSON.stringify(data),
    'public-ip': publicIp,
  });
}

export function prefixed<T>(annotations: Readonly<Record<string, T>>): Record<string, T> {
  return Object.fromEntries(Object.entries(annotations).map(([key, value]) => [PREFIX + key, value]));
}
