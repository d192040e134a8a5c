/** Problems of the container runtime. Most are warnings, because containers in the host's subnet work. */

import { commandWord, define, defineForRaft, list, plural } from './definition.ts';
import type { Docker0Move } from './docker0-move.ts';
import { defaultNetworkLine } from './network-advice.ts';
import { checkApi, isKubernetes, liveRestoreNote, type RuntimeTerms } from './runtime-terms.ts';

/** A Compose project of this host, and another host that runs it on a network of the cluster. */
export interface SplitProject {
  readonly project: string;
  readonly host: string;
}

/** Why containers on a user-defined network get a warning. `steps` is the advice of `why`; null if it is not known. */
type OutsideReason =
  | { readonly kind: 'former-subnet'; readonly hasShared: boolean }
  | ({ readonly kind: 'needed'; readonly steps: string | null } & SplitProject)
  | {
      readonly kind: 'cluster-unused';
      readonly container: string;
      readonly steps: string | null;
      readonly hasLiveRestore: boolean;
    };

/** The ways to move containers from docker0, best first. */
interface Docker0Advice {
  readonly steps: string | null;
  readonly choices: readonly string[];
  readonly usableNetwork: string | null;
  /** How docker0 gets this host's subnet; null if that is unknown. */
  readonly move: Docker0Move | null;
  readonly hasLiveRestore: boolean;
}

export const DOCKER_PROBLEMS = {
  'docker-unreadable': defineForRaft({
    title: 'Docker cannot be queried',
    severity: 'warning',
    check: 'D15',
    explainedBy: ['docker-on-other-socket'],
    examples: [{ reason: 'permission denied' }],
    text: ({ reason }, runtime) =>
      `Cannot query ${runtime.name === 'Docker' ? 'the Docker engine of' : 'Podman on'} this host: ${reason}.`,
    fix: (_, runtime) => `${checkApi(runtime)}. Meanwhile the agent relies on what the kernel shows.`,
  }),
  'docker-not-running': defineForRaft({
    title: 'Docker is not running',
    severity: 'warning',
    isAdvisory: true,
    check: 'D15',
    explainedBy: ['docker-settings-conflict', 'docker-bip-taken', 'network-removal-needs-docker'],
    isJudgedByAgent: true,
    examples: [{}],
    text: (_, { name }) => `${name} is not running, so no container can start on this host.`,
    fix: (_, { unit, logUnit }) =>
      `Run "systemctl start ${unit}". If that fails, see "journalctl -eu ${logUnit}".`,
  }),
  'docker-rootless': defineForRaft({
    title: 'Docker is rootless',
    severity: 'error',
    check: 'D15',
    examples: [{}],
    text: (_, runtime) =>
      `${runtime.name} runs in rootless mode, which is not supported: its networks are in a namespace that no other host can reach.`,
    fix: (_, runtime) =>
      `Run ${runtime.name} as root, and remove any DOCKER_HOST that names the rootless socket.`,
  }),
  'docker-bridges-missing': defineForRaft({
    title: "Docker's bridges are not on this host",
    severity: 'error',
    check: 'D15',
    examples: [{ devices: ['docker0', 'tsfl0'] as readonly string[] }],
    text: ({ devices }) =>
      `Docker reports bridges that this host does not have, so no other host can reach their containers: ${list(devices)}. Docker runs in another network namespace, or they were deleted.`,
    fix: (_, runtime) =>
      `Run Docker in the network namespace of the host. If it is there already, restart it: "${runtime.restart}".`,
  }),
  'docker-network-options': defineForRaft({
    title: 'Docker network has harmful options',
    severity: 'warning',
    check: 'D15',
    examples: [
      { network: 'tsflannel', options: ['com.docker.network.bridge.enable_icc=false'] as readonly string[] },
    ],
    text: ({ network, options }, runtime) =>
      `${runtime.name}'s network ${network} has options from "default-network-opts" that cut containers off: ${list(options)}.`,
    fix: () => 'Remove its containers, run "tsflannel docker-opts --apply", and recreate them.',
  }),
  'docker-object-unreadable': defineForRaft({
    title: 'Docker object cannot be read',
    severity: 'warning',
    check: 'D15',
    examples: [{ objects: ['network lan (invalid subnet)'] as readonly string[] }],
    text: ({ objects }, runtime) =>
      `Cannot read ${runtime.name}'s description of ${list(objects)}. DNS names and checks may be missing for these; other containers and networks are not affected.`,
    fix: (_, runtime) =>
      `Look at them with "${runtime.cli} inspect NAME", and recreate them without the value that is named.`,
  }),
  'container-stuck': defineForRaft({
    title: 'Container hangs while it starts or stops',
    severity: 'warning',
    check: 'D15',
    isJudgedByAgent: true,
    examples: [{ containers: ['shop-api-1'] as readonly string[] }],
    text: ({ containers }, runtime) =>
      `${runtime.name} is not responding to the inspection of ${list(containers)}, as when a start or stop hangs. Other containers are not affected.`,
    fix: () => 'Check the servers of its log driver and its network volumes, such as syslog or NFS.',
  }),
  'docker-too-old': defineForRaft({
    title: 'Docker is too old',
    severity: 'warning',
    check: 'D15',
    examples: [{ version: '19.03.15', oldest: '20.10' }],
    text: ({ version, oldest }, runtime) =>
      `${runtime.name} ${version} is older than ${oldest}, the oldest tested version.`,
    fix: (_, runtime) => `Update ${runtime.name} on this host.`,
  }),
  'docker-network-open-at-boot': defineForRaft({
    title: 'Docker network is unprotected at boot',
    severity: 'warning',
    check: 'D23',
    isJudgedByAgent: true,
    examples: [{ network: 'tsflannel' }],
    text: ({ network }) =>
      `Docker does not filter traffic into its network ${network}. The agent blocks external hosts, but after a reboot nothing does until the agent starts.`,
    fix: () =>
      'Run "tsflannel docker-opts --apply" again; it adds an ingress filter that Docker\'s own unit loads.',
  }),
  'docker-network-gone': defineForRaft({
    title: 'Docker network was removed',
    severity: 'warning',
    check: 'D15',
    examples: [{ network: 'tsflannel', containers: ['web'] as readonly string[] }],
    text: ({ network, containers }, runtime) =>
      `${runtime.name}'s network ${network} was removed, perhaps by "${runtime.cli} network prune". These stopped containers still use it and cannot start: ${list(containers)}.`,
    fix: (_, runtime) =>
      `Run "tsflannel docker-opts --apply" unless the network is back, then recreate the containers ("${runtime.cli} compose up --force-recreate").`,
  }),
  'docker0-outside-lease': defineForRaft({
    title: "Containers on docker0 are outside the host's subnet",
    severity: 'warning',
    check: 'D15',
    explainedBy: ['bridge-on-foreign-subnet', 'service-data-split', 'placement-missed', 'service-moved-away'],
    examples: [
      {
        containers: ['web'] as readonly string[],
        subnets: ['10.5.1.0/24'] as readonly string[],
        isDraining: false,
        bridgeSubnets: ['172.17.0.0/16'] as readonly string[],
        usableNetwork: null as string | null,
        move: { kind: 'drop-in' } as Docker0Move | null,
        choices: [] as readonly string[],
        steps: null as string | null,
        hasLiveRestore: false,
      },
    ],
    containers: ({ containers }) => containers,
    text: ({ containers, subnets, isDraining, bridgeSubnets }) =>
      `${running(containers)} on docker0 (${bridgeSubnets.join(', ')}), ${outside(subnets, isDraining)}: ${list(containers)}.`,
    fix: (facts, runtime) =>
      restartFix(facts, runtime) ?? `${docker0Fix(facts, runtime)}${liveRestoreNote(facts.hasLiveRestore)}`,
  }),
  'containers-outside-lease': defineForRaft({
    title: "Containers are outside the host's subnet",
    severity: 'warning',
    check: 'D15',
    explainedBy: ['bridge-on-foreign-subnet', 'service-data-split', 'placement-missed', 'service-moved-away'],
    isJudgedByAgent: true,
    examples: [
      {
        containers: ['web'] as readonly string[],
        subnets: ['10.5.1.0/24'] as readonly string[],
        networks: ['shop_default'] as readonly string[],
        reason: {
          kind: 'needed',
          project: 'shop',
          host: 'db-1',
          steps: `For project shop, in compose.yaml on web-1, add ${defaultNetworkLine('shop')} at the top level. Then run "docker compose up -d --force-recreate" there.`,
        } as OutsideReason,
      },
    ],
    containers: ({ containers }) => containers,
    text: ({ containers, subnets, networks, reason }, runtime) =>
      `${running(containers)} on other ${runtime.name} networks (${list(networks)}), ${outside(subnets, reason.kind === 'former-subnet')}: ${list(containers)}.`,
    fix: ({ reason }, runtime) => outsideFix(reason, runtime),
  }),
  'docker-not-on-lease': defineForRaft({
    title: "No Docker network has the host's subnet",
    severity: 'warning',
    check: 'D15',
    explainedBy: ['docker-network-gone', 'docker-rootless', 'docker-bridges-missing', 'network-not-restored'],
    examples: [{ subnets: ['10.5.1.0/24'] as readonly string[], hasLiveRestore: false }],
    text: ({ subnets }, runtime) =>
      `No ${runtime.name} network has this host's subnet ${subnets.join(' and ')}, so other hosts will not reach new containers.`,
    fix: ({ hasLiveRestore }, runtime) =>
      `${runtime.name === 'Docker' ? `Start Docker with ${runtime.bridgeOptions}, or create` : 'Create'} a network with "tsflannel docker-opts --apply".${liveRestoreNote(hasLiveRestore)}`,
  }),
  'docker-icc-overridden': defineForRaft({
    title: 'icc=false has no effect on docker0',
    severity: 'warning',
    isAdvisory: true,
    check: 'D15',
    examples: [{}],
    text: (_, { name }) =>
      `${name} has icc=false, but while docker0 has this host's subnet, its containers reach each other, and those of other hosts reach them.`,
    fix: (_, { cli }) =>
      `To keep containers apart, run "${cli} network create --opt com.docker.network.bridge.enable_icc=false private", and recreate them with "--network private". To keep all of docker0 apart, use the network tsflannel instead: see "Switching" in docs/guides/docker.md.`,
  }),
  'docker-bip-taken': defineForRaft({
    title: "The network tsflannel has docker0's subnet",
    severity: 'error',
    check: 'D15',
    examples: [
      {
        subnet: '10.5.1.0/24',
        file: '/etc/systemd/system/docker.service.d/10-machine.conf',
        isRunning: false,
      },
    ],
    text: ({ subnet, file, isRunning }, { name }) =>
      `${name} ${isRunning ? 'will fail at its next start' : 'cannot start'}: ${file} sets --bip, but the ${name} network tsflannel already has ${subnet}.`,
    fix: ({ isRunning }, runtime) => {
      const removeNetwork = `remove the containers of that network and run "${runtime.cli} network rm tsflannel"`;
      // Restore --bip before removing the network. Otherwise an agent that has missed the removal recreates the
      // network.
      return isRunning
        ? `To use docker0, ${removeNetwork}. To keep the network, take --bip out of that file.`
        : `Take --bip out of that file, and run "systemctl daemon-reload && systemctl reset-failed ${runtime.unit} && ${runtime.restart}". To use docker0 instead, then put --bip back, ${removeNetwork}, and restart ${runtime.name} again.`;
    },
  }),
  'docker-network-overlap': defineForRaft({
    title: 'Docker network overlaps the container network',
    severity: 'warning',
    check: 'D14',
    explainedBy: ['bridge-on-foreign-subnet'],
    examples: [
      {
        name: 'lan',
        isDefault: false,
        hasLiveRestore: false,
        subnets: ['10.5.7.0/24'] as readonly string[],
        networks: ['10.5.0.0/16'] as readonly string[],
      },
    ],
    text: ({ name, subnets, networks }, runtime) =>
      `${runtime.name} network ${name} (${subnets.join(', ')}) overlaps the container network ${networks.join(' and ')}, so this host cannot reach the hosts whose subnet it covers.`,
    fix: ({ name, isDefault, hasLiveRestore }, runtime) =>
      isDefault
        ? `Start ${runtime.name} with ${runtime.bridgeOptions}.${liveRestoreNote(hasLiveRestore)}`
        : `Remove it with "${runtime.cli} network rm ${commandWord(name, 'NETWORK')}". ${setPools(runtime)}, so that it does not happen again.`,
  }),
  'docker-pool-overlap': defineForRaft({
    title: 'Docker address pool overlaps the container network',
    severity: 'warning',
    check: 'D14',
    examples: [
      { pools: ['10.0.0.0/8'] as readonly string[], networks: ['10.5.0.0/16'] as readonly string[] },
    ],
    text: ({ pools, networks }, runtime) =>
      `${runtime.name} takes the subnets of new networks from ${pools.join(', ')}, which overlaps the container network ${networks.join(' and ')}.`,
    fix: (_, runtime) => `${setPools(runtime)}${runtime.name === 'Docker' ? ' and restart Docker' : ''}.`,
  }),
  'mtu-too-long': define({
    title: 'Container MTU is too large',
    severity: 'warning',
    check: 'D07',
    examples: [{ what: 'containers on docker0', mtu: 1450, hasLiveRestore: false, arePods: false }],
    text: ({ what, mtu }) =>
      `The MTU of ${what} is more than the ${mtu} bytes that the network carries, so large packets may be lost.`,
    fix: ({ hasLiveRestore, arePods }, terms) => {
      if (isKubernetes(terms))
        return 'Recreate the pods of this node, for example with "kubectl drain" and "kubectl uncordon".';
      if (arePods) return 'Recreate those pods. New pods get the MTU of the CNI configuration.';
      return `${terms.name === 'Docker' ? `For docker0 start Docker with ${terms.bridgeOptions}; for the network tsflannel run` : 'Run'} "tsflannel docker-opts --apply". Then recreate the containers. For a named network, remove all its containers on this host and start them again.${liveRestoreNote(hasLiveRestore)}`;
    },
  }),
};

/**
 * The advice to restart Docker with this host's subnet. It is given only if the containers have no network to move
 * to, live restore is off, and docker0 can get the subnet without manual edits; otherwise null.
 */
function restartFix(advice: Docker0Advice, runtime: RuntimeTerms): string | null {
  const { steps, choices, usableNetwork, move, hasLiveRestore } = advice;
  if (steps !== null || choices.length > 0 || usableNetwork !== null || hasLiveRestore) return null;

  const restart = `"systemctl daemon-reload && ${runtime.restart}"`;
  const start = 'Restart Docker with that subnet, which stops its containers:';
  if (move?.kind === 'restart') return `${start} ${restart}.`;
  if (move?.kind !== 'drop-in') return null;
  return `${start} "tsflannel docker-opts --format dropin --apply", ${restart}. To keep Docker running, recreate them on the network that "tsflannel docker-opts --apply" creates.`;
}

function docker0Fix({ steps, choices, usableNetwork }: Docker0Advice, runtime: RuntimeTerms): string {
  if (steps !== null) return stepsAdvice(steps, runtime);
  if (choices.length > 0)
    return `Run them with "docker run --network NETWORK". In compose.yaml, remove network_mode and add ${defaultNetworkLine('NETWORK')} at the top level. A network opens them to all its containers, so choose from ${list(choices)} only their own application's, or create one with "tsflannel network create NETWORK".`;
  return usableNetwork === null
    ? `Start Docker with ${runtime.bridgeOptions}, or run them on the network that "tsflannel docker-opts --apply" creates.`
    : `Run them with "docker run --network ${commandWord(usableNetwork, 'NETWORK')}".`;
}

function outsideFix(reason: OutsideReason, runtime: RuntimeTerms): string {
  switch (reason.kind) {
    case 'former-subnet': {
      const setUp = reason.hasShared ? '' : 'Create the network with "tsflannel docker-opts --apply". ';
      return `${setUp}If other hosts should reach them, add ${defaultNetworkLine('tsflannel')} at the top level of compose.yaml; a service that lists its networks must include default. Then run "${runtime.cli} compose up -d --force-recreate". Without Compose, use "--network tsflannel".`;
    }
    case 'needed':
      return `Project ${reason.project} also runs on ${reason.host}. ${stepsAdvice(reason.steps, runtime)}`;
    case 'cluster-unused':
      return `No container of this host is on a network of the cluster. If other hosts should reach ${reason.container}: ${stepsAdvice(reason.steps, runtime)}${liveRestoreNote(reason.hasLiveRestore)}`;
  }
}

function stepsAdvice(steps: string | null, { cli }: RuntimeTerms): string {
  const why = '"tsflannel why CONTAINER --from CLIENT"';
  if (steps === null) return `Run ${why} for the steps.`;
  return `${steps.replaceAll('"docker ', `"${cli} `)} For any one connection, ${why} gives the steps.`;
}

function running(containers: readonly string[]): string {
  return plural(containers.length, 'container runs', 'containers run');
}

/**
 * Says that containers are outside this host's subnet, and what follows from that. `isDraining`: the
 * containers are in a former subnet of this host, where other hosts still reach them.
 */
function outside(subnets: readonly string[], isDraining: boolean): string {
  const consequence = isDraining ? 'its former subnet cannot be released' : 'other hosts do not reach them';
  return `not in this host's subnet ${subnets.join(' and ')}, so ${consequence}`;
}

function setPools({ name, configFile }: RuntimeTerms): string {
  const key = name === 'Docker' ? 'default-address-pools' : 'default_subnet_pools';
  return `Set "${key}" in ${configFile} to ranges outside the container network`;
}
