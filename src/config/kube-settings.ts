/** The settings of `--kube-subnet-mgr`. Unlike the other options of an agent, they are never stored. Pure. */

export const DEFAULT_ANNOTATION_PREFIX = 'flannel.alpha.coreos.com/';
export const DEFAULT_NET_CONFIG_PATH = '/etc/kube-flannel/net-conf.json';
export const DEFAULT_CNI_BIN_DIR = '/opt/cni/bin';

export interface KubeSettings {
  readonly apiUrl: string | null;
  readonly kubeconfigFile: string | null;
  /** The prefix of the Nodes' annotations. It ends with a slash or a dash. */
  readonly annotationPrefix: string;
  readonly netConfigPath: string;
  /** Whether the agent sets the condition NetworkUnavailable to false when it is ready. */
  readonly setsNetworkCondition: boolean;
  readonly cniDir: string;
  readonly cniBinDir: string;
  /** Whether the agent runs in flannel's DaemonSet, whose init containers install the CNI plugin and configuration. */
  readonly keepsFlannelCni: boolean;
  /**
   * Whether packets are accepted and masqueraded as by flannel's rules, instead of passing tsflannel's
   * filters.
   */
  readonly keepsFlannelRules: boolean;
}

/** Completes a prefix as flannel does: `example.com` becomes `example.com/`, and `example.com/net` becomes `example.com/net-`. */
export function parseAnnotationPrefix(text: string): string | undefined {
  const [, domain, name = ''] = /^([a-z0-9.-]{1,253})(?:\/([a-z0-9_-]{0,41}))?$/.exec(text) ?? [];
  if (domain === undefined) return undefined;
  return name === '' || name.endsWith('-') ? `${domain}/${name}` : `${domain}/${name}-`;
}
