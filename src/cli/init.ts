/**
 * `init`: makes a new cluster on this host and runs its agent. With a dump of flannel's keys the cluster replaces flannel.
 * The network configuration is checked before anything is changed.
 */
import { CONFIG_BYTES_MAX, FLANNEL_DUMP_BYTES_MAX } from '../config/limits.ts';
import {
  type NetworkConfig,
  type NetworkOptions,
  networkConfigFromOptions,
} from '../config/network-config.ts';
import type { Address } from '../config/user-input.ts';
import type { InitReady, StartOptions } from '../control/local-api.ts';
import { type Refusal, TsflannelError } from '../errors.ts';
import type { FlannelHost } from '../state/flannel-host.ts';
import { AGENT_OPTIONS, DETACH, readyText, startAgent, startOptions } from './agent-start.ts';
import type { CommandSpec } from './command-tree.ts';
import { readInputFile } from './input-file.ts';
import {
  addressesOption,
  DETACHED_VARIABLE,
  type GivenOptions,
  type OptionSpec,
  switchOption,
  textOption,
} from './options.ts';
import type { Report } from './output.ts';
import { usageError } from './usage-errors.ts';

const PEERS: OptionSpec<readonly Address[]> = addressesOption('peers', 'the hosts that will be voters');
const CONFIG_FILE: OptionSpec<string> = textOption('config', 'FILE', "a network configuration of flannel's");
const IMPORT_FLANNEL: OptionSpec<string> = textOption(
  'import-flannel',
  'FILE',
  "dump of flannel's etcd keys: its network, and each host keeps its subnet",
);

const DRY_RUN: OptionSpec<boolean> = switchOption(
  'dry-run',
  'with --import-flannel: only show what would happen',
);

/**
 * The network options of `init`. Their values are checked as part of the network configuration, which has flannel's
 * messages for them.
 */
const NETWORK_OPTIONS: Readonly<Record<keyof NetworkOptions, OptionSpec<string>>> = {
  network: textOption('network', 'CIDR', 'container network (default 10.5.0.0/16)'),
  subnetLen: textOption('subnet-len', 'N', 'prefix length of a lease (default 24)'),
  subnetMin: textOption('subnet-min', 'IP', 'first subnet to lease'),
  subnetMax: textOption('subnet-max', 'IP', 'last subnet to lease'),
  backend: textOption('backend', 'host-gw|vxlan|alloc', 'default host-gw'),
  encryption: textOption(
    'encryption',
    'none|wireguard|sites',
    'encrypt packets to all hosts, or to those of other sites (default none)',
  ),
};

export const init: CommandSpec = {
  usage: 'init',
  summary: 'make a new cluster on this host and run its agent',
  options: [
    DETACH,
    PEERS,
    CONFIG_FILE,
    IMPORT_FLANNEL,
    DRY_RUN,
    ...Object.values(NETWORK_OPTIONS),
    ...AGENT_OPTIONS,
  ],
  examples: [
    'tsflannel init --detach                                 prints the join line',
    'tsflannel init --config flannel_config.json --iface eth1',
    'tsflannel init --peers 10.0.0.11,10.0.0.12,10.0.0.13    these will be voters',
  ],
  async run(context) {
    const { given, terminal } = context;
    const peers = given.get(PEERS) ?? [];
    const { notices, ...network } = await readNetwork(given);
    if (given.isOn(DRY_RUN)) {
      const { showFlannelPlan } = await import('./flannel-plan.ts');
      const options = adoptFlannel(given, await startOptions(context));
      return await showFlannelPlan(context, { ...options, peers, ...network });
    }
    return await startAgent(context, {
      launch: (launcher, options) => launcher.init({ ...adoptFlannel(given, options), peers, ...network }),
      report: (ready) => initReport(ready, terminal.environment[DETACHED_VARIABLE] !== undefined),
      secret: null,
      notices,
      becomesService: true,
    });
  },
};

/** A host that imports flannel's network also takes over what flannel left in its kernel, unless told otherwise. */
function adoptFlannel(given: GivenOptions, options: StartOptions): StartOptions {
  if (given.get(IMPORT_FLANNEL) === undefined) return options;
  return { ...options, given: { 'adopt-flannel': ['true'], ...options.given } };
}

interface Network {
  readonly network: NetworkConfig;
  readonly flannelHosts: readonly FlannelHost[];
  readonly notices: readonly string[];
}

async function readNetwork(given: GivenOptions): Promise<Network> {
  const dump = given.get(IMPORT_FLANNEL);
  const path = given.get(CONFIG_FILE);
  if (dump !== undefined && path !== undefined)
    throw usageError('--config and --import-flannel exclude each other: the dump has the configuration.');
  if (dump === undefined && given.isOn(DRY_RUN)) throw usageError('--dry-run needs --import-flannel.');
  if (dump !== undefined) return await readFlannelDump(dump, networkOptions(given), given.isOn(DRY_RUN));
  const file = path === undefined ? undefined : await readInputFile(path, CONFIG_BYTES_MAX);
  const result = networkConfigFromOptions(networkOptions(given), file);
  if (result.ok) return { network: result.config, flannelHosts: [], notices: result.warnings };
  throw new TsflannelError(path === undefined ? result.refusal : inFile(path, result.refusal));
}

async function readFlannelDump(path: string, options: NetworkOptions, isDryRun: boolean): Promise<Network> {
  const { parseFlannelDump } = await import('../state/flannel-dump.ts');
  const { flannelHostsRefusal, networkWithoutHosts } = await import('../state/flannel-host.ts');
  const dump = parseFlannelDump(await readInputFile(path, FLANNEL_DUMP_BYTES_MAX));
  if (!dump.ok) throw new TsflannelError(inFile(path, dump.refusal));
  const whole = networkConfigFromOptions(options, dump.config);
  if (!whole.ok) throw new TsflannelError(inFile(path, whole.refusal));
  const part = networkWithoutHosts(whole.config, dump.hosts);
  const result = part === null ? whole : networkConfigFromOptions({ ...options, ...part }, dump.config);
  if (!result.ok) throw new TsflannelError(inFile(path, result.refusal));
  const refusal = flannelHostsRefusal(result.config, dump.hosts);
  if (refusal !== null && !isDryRun) throw new TsflannelError(inFile(path, refusal));
  return { network: result.config, flannelHosts: dump.hosts, notices: result.warnings };
}

/** Adds the file to a message of flannel's, which names none. */
function inFile(path: string, refusal: Refusal): Refusal {
  return { ...refusal, text: `${path}: ${refusal.text}` };
}

function networkOptions(given: GivenOptions): NetworkOptions {
  const texts = Object.entries(NETWORK_OPTIONS).map(([key, option]) => [key, given.get(option)] as const);
  return Object.fromEntries(texts.filter(([, text]) => text !== undefined));
}

/** The report of `init`. If this agent runs in the background, the printed join command has `--detach`, too. */
function initReport(ready: InitReady, detached: boolean): Report {
  const { clusterId, token, joinCommand, node, lease } = ready;
  return {
    document: { clusterId, token, joinCommand, node, lease },
    text: `${readyText(ready)}\n\nOn every other host run\n\n  ${joinCommand}${detached ? ' --detach' : ''}\n`,
  };
}
