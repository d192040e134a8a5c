/** Problems of service addresses, and of discovery for proxies. */

import { SERVICE_LABEL, VOLUME_LABEL } from '../../config/domain.ts';
import { SERVICES_MAX } from '../../config/limits.ts';
import { define, list } from './definition.ts';

const LABEL_CAUSES = {
  'no-named-network': {
    reason: 'services exist only on named networks, and the container has no address of its own on one',
    fix: () => 'Create a network with "tsflannel network create NAME", and attach the container to it.',
  },
  'invalid-name': {
    reason: 'its value is not a valid service name',
    fix: () => 'Use up to 63 letters, digits, "_" and "-", and no dot.',
  },
  'name-taken': {
    reason: 'a container on the network has that name or alias, and Docker resolves it to that container',
    fix: (label: string) =>
      `Choose a name that no container or Compose service has, such as ${label}-service.`,
  },
  hidden: {
    reason: 'the label io.tsflannel.dns keeps the container from other hosts',
    fix: () => 'Remove one of the two labels.',
  },
  'dns-off': {
    reason: 'DNS is turned off, so this host does not announce its containers',
    fix: () => 'Run "tsflannel config set Names=true", and start the agent without --names=false.',
  },
  'no-address': {
    reason: `no service address is left (253 in a /16, 13 in a /24, ${SERVICES_MAX} in a cluster)`,
    fix: () =>
      'Remove the containers of another service, which frees its address after a day, or use another network.',
  },
  'older-hosts': {
    reason: 'some hosts run an older version of tsflannel, or are unreachable',
    fix: () =>
      'Upgrade and start tsflannel on all hosts, or remove those that are gone with "tsflannel member remove".',
  },
} as const;
type LabelCause = keyof typeof LABEL_CAUSES;

export const SERVICE_PROBLEMS = {
  'service-label-unusable': define({
    title: 'Service label cannot work',
    severity: 'warning',
    check: 'D24',
    examples: (Object.keys(LABEL_CAUSES) as LabelCause[]).map((cause) => ({
      cause,
      label: cause === 'invalid-name' ? 'my.api' : 'api',
      containers: ['shop-api-1'] as readonly string[],
    })),
    text: ({ cause, containers }) =>
      `The label ${SERVICE_LABEL} of ${list(containers)} cannot work: ${LABEL_CAUSES[cause].reason}.`,
    fix: ({ cause, label }) => LABEL_CAUSES[cause].fix(label),
  }),
  'service-data-split': define({
    title: 'Service with a volume runs on several hosts',
    severity: 'warning',
    check: 'D24',
    examples: [{ services: ['db of project shop (also on host-b)'] as readonly string[] }],
    text: ({ services }) =>
      `These Compose services write to a volume on this host, so clients get different data from each host: ${list(services)}.`,
    fix: () =>
      `Stop the copy that was started by mistake, as "compose run" does without --no-deps, and keep its volume until you have checked it for new data. If each host should have its own data, add the label ${VOLUME_LABEL}=per-host.`,
  }),
  'labels-not-shared': define({
    title: 'Containers are hidden from proxies',
    severity: 'warning',
    check: 'D24',
    examples: [{ containers: ['shop-api-1'] as readonly string[] }],
    text: ({ containers }) => `The labels of ${list(containers)} exceed the limits for shared labels.`,
    fix: () => 'Shorten them: a container may share 32 KiB, a host 512 KiB, and the cluster 3 MiB.',
  }),
  'discovery-unavailable': define({
    title: 'Discovery socket is missing',
    severity: 'error',
    check: 'D24',
    examples: [{ reason: "EPERM: operation not permitted, chown '/run/tsflannel/docker/shop'" }],
    text: ({ reason }) => `Proxies on this host cannot discover containers: ${reason}`,
    fix: () => 'Make root the owner of that directory, or choose a shorter --run-dir; the agent tries again.',
  }),
  'services-not-balanced': define({
    title: 'Service addresses are not updated',
    severity: 'error',
    check: 'D24',
    explainedBy: ['no-nftables', 'firewall-tool-missing'],
    examples: [{ reason: 'nft rejected the table.' }],
    text: ({ reason }) =>
      `Connections from this host to service addresses may fail or reach former replicas: ${reason}`,
    fix: () =>
      'Use a kernel with nft_nat, nft_hash, nft_reject_ipv4 and nf_conntrack_netlink; the agent tries again.',
  }),
};
