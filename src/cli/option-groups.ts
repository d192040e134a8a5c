/** The headings under which the help and the man pages list the many options of `init`, `join` and `agent`. Pure. */

export interface OptionGroup<T> {
  readonly heading: string;
  readonly options: readonly T[];
}

/** The most options that are listed without groups, because so few are quick to scan. */
const UNGROUPED_MAX = 15;

/** The names of the options in each group, in the order of the help. A command shows those that it has. */
export const OPTION_GROUPS: Readonly<Record<string, readonly string[]>> = {
  'Common options': ['docker', 'detach', 'name', 'iface', 'public-ip', 'network', 'contact', 'help'],
  'Cluster options': ['peers', 'voter', 'learner', 'subnet', 'encryption', 'wireguard-port'],
  'Container network options': ['config', 'subnet-len', 'subnet-min', 'subnet-max', 'backend'],
  'Host address options': ['iface-regex', 'iface-can-reach', 'public-ipv6', 'dns-name', 'port'],
  'Firewall options': [
    'allowed-sources',
    'ip-masq',
    'ip-masq-fully-random-disable',
    'iptables-forward-rules',
    'iptables-resync',
    'fast-path',
    'shortcut',
  ],
  'Agent options': [
    'names',
    'relay',
    'healthz-ip',
    'healthz-port',
    'subnet-file',
    'subnet-lease-renew-margin',
  ],
  'Automation options': ['if-needed', 'credentials', 'wait-for-cluster'],
  'Migration options': ['import-flannel', 'dry-run', 'adopt-flannel', 'ip-blackhole-route'],
  'Kubernetes options': [
    'kube-subnet-mgr',
    'kube-api-url',
    'kubeconfig-file',
    'kube-annotation-prefix',
    'net-config-path',
    'set-node-network-unavailable',
    'cni-dir',
    'cni-bin-dir',
    'flannel-cni',
    'flannel-rules',
  ],
};

/** Divides the options of one command into groups. A short list stays one group. */
export function optionGroups<T>(all: readonly T[], nameOf: (option: T) => string): readonly OptionGroup<T>[] {
  if (all.length <= UNGROUPED_MAX) return [{ heading: 'Options', options: all }];

  const groups = Object.entries(OPTION_GROUPS).map(([heading, names]) => ({
    heading,
    options: names.flatMap((name) => all.filter((option) => nameOf(option) === name)),
  }));
  const others = all.filter((option) => !groups.some(({ options }) => options.includes(option)));
  return [...groups, { heading: 'Other options', options: others }].filter(
    ({ options }) => options.length > 0,
  );
}
