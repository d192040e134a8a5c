/**
 * Decides whether the agent or another installer manages a node's CNI configuration, and finds what that
 * configuration lacks.
 */
import { existsSync, lstatSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { nodeDirectory } from '../../cluster/state/leases/node-record.ts';
import type { KubeSettings } from '../../config/kube-settings.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { CNI_FILE, subnetsOfCni } from '../../runtime/cni/config.ts';
import { droppedSettings } from '../../runtime/cni/existing-network.ts';
import { type CniFile, readCniFile, readCniFolder } from '../../runtime/cni/host-files.ts';
import { type CniSettings, removeKeptFile } from '../../runtime/cni/kept-file.ts';
import { foreignPlugin, isMultus, nextCniFile } from '../../runtime/cni/problems.ts';

const FLANNEL_FILE = '10-flannel.conflist';

/**
 * The settings of the agent's CNI file, whose name sorts before any file that flannel has left behind. `cbr0` is
 * the name of flannel's network.
 */
export function nodeCniSettings(cniDir: string, runDir: string): CniSettings {
  return { path: join(cniDir, '09-tsflannel.conflist'), runDir: nodeDirectory(runDir), defaultName: 'cbr0' };
}

export interface NodeCniOptions {
  readonly adoptsFlannel: boolean;
  /** Whether `--ip-masq=false` was given. Without the option, pods are masqueraded. */
  readonly isMasqueradeOff: boolean;
}

export class NodeCni {
  readonly #root: string;
  readonly #settings: KubeSettings;
  readonly #options: NodeCniOptions;
  readonly #own: CniSettings;

  constructor(root: string, runDir: string, settings: KubeSettings, options: NodeCniOptions) {
    this.#root = root;
    this.#settings = settings;
    this.#options = options;
    this.#own = nodeCniSettings(settings.cniDir, runDir);
  }

  /** Whether an agent has served this node's pods, even before the last boot. */
  get hasOwnFile(): boolean {
    return this.#exists(this.#own.path);
  }

  /** The subnets in the agent's file. */
  readSubnets(): readonly Cidr[] {
    const { network } = readCniFile(this.#root, this.#own.path);
    return network === null ? [] : subnetsOfCni(network);
  }

  get hasFolder(): boolean {
    return existsSync(join(this.#root, this.#settings.cniDir));
  }

  /**
   * Throws TsflannelError (exit 7) if a first installation finds another CNI network, whose packets tsflannel's
   * filters might drop.
   */
  requireNoOtherNetwork(): void {
    if (this.#options.adoptsFlannel || this.hasOwnFile) return;
    const inUse = this.#files().find((file) => !isMultus(file));
    const plugin = inUse && foreignPlugin(inUse);
    if (!inUse || !plugin) return;
    throw TsflannelError.of(
      'other-cni-on-node',
      EXIT.conflict,
      `The pods of this node use the CNI plugin ${plugin} of ${inUse.path}. Nothing was changed.`,
      'To keep that network, delete this DaemonSet. To replace it, uninstall it, and delete that file on each node.',
    );
  }

  /**
   * The settings of the CNI file that the agent maintains; null while it leaves the configuration to another
   * installer.
   */
  async chooseSettings(): Promise<CniSettings | null> {
    if (!this.hasFolder) return null;
    const { adoptsFlannel, isMasqueradeOff } = this.#options;
    const replaced = readFlannelFiles(this.#root, this.#settings).find(({ type }) => type === 'flannel');
    if (this.#settings.keepsFlannelCni && this.#isWorkingFlannel(this.#nextFile()))
      await removeKeptFile(this.#root, this.#own);
    if (!this.hasOwnFile && this.#isLeftToOthers()) return null;
    // flannel's plugin masquerades where flanneld does not, unless its configuration says otherwise.
    const wouldPluginMasquerade =
      adoptsFlannel && replaced !== undefined && replaced.network?.options.ipMasq !== false;
    return {
      ...this.#own,
      isRouted: isMasqueradeOff && !wouldPluginMasquerade,
      ...(replaced && { replaced }),
    };
  }

  /** The problems of the CNI file that the agent maintains. `plugins` are the CNI plugins that the file needs. */
  keptFileProblems(plugins: readonly string[], networks: readonly Cidr[]): readonly Problem[] {
    const flannelFiles = readFlannelFiles(this.#root, this.#settings);
    const replaced = flannelFiles.find(({ type }) => type === 'flannel');
    const unusable = flannelFiles
      .filter(({ type }) => type !== 'flannel')
      .map(({ path, fault }) =>
        problem('cni-conf-unusable', { path, reason: fault ?? 'its first plugin is not flannel' }),
      );
    return [...this.#pluginProblems(plugins), ...unusable, ...droppedSettingProblems(replaced, networks)];
  }

  /** The problems of a configuration that the agent leaves to another installer. */
  foreignFileProblems(): readonly Problem[] {
    const { cniDir, keepsFlannelCni } = this.#settings;
    const isAbsent = keepsFlannelCni && this.hasFolder && this.#files().length === 0;
    return isAbsent ? [problem('flannel-cni-missing', { directory: cniDir })] : [];
  }

  #isLeftToOthers(): boolean {
    // If there is neither a CNI file nor flannel's plugin, the DaemonSet patch of version 0.7.0 has removed flannel's
    // init containers, so the agent must write the file.
    if (this.#settings.keepsFlannelCni) return this.#files().length > 0 || !this.#lacksPlugin('flannel');
    const next = this.#nextFile();
    if (!this.#options.adoptsFlannel || next === undefined) return false;
    return this.#isWorkingFlannel(next) || foreignPlugin(next) !== null;
  }

  #files(): readonly CniFile[] {
    return readCniFolder(this.#root, this.#settings.cniDir);
  }

  #pluginProblems(plugins: readonly string[]): readonly Problem[] {
    const missing = plugins.filter((plugin) => this.#lacksPlugin(plugin));
    const directory = this.#settings.cniBinDir;
    return missing.length === 0 ? [] : [problem('cni-plugin-missing', { directory, plugins: missing })];
  }

  #nextFile(): CniFile | undefined {
    return nextCniFile(this.#files(), this.#own.path);
  }

  #isWorkingFlannel(file: CniFile | undefined): boolean {
    return file?.type === 'flannel' && !this.#lacksPlugin('flannel');
  }

  /** Whether a CNI plugin is missing. False if the plugins' folder is not mounted. */
  #lacksPlugin(plugin: string): boolean {
    const { cniBinDir } = this.#settings;
    return this.#exists(cniBinDir) && !this.#exists(join(cniBinDir, plugin));
  }

  #exists(path: string): boolean {
    return hasEntry(this.#root, path);
  }
}

/**
 * Throws TsflannelError (exit 7) if the node's pods belong to a Raft cluster. It looks for that cluster's CNI file,
 * because its agent may be stopped.
 */
export function requireNoRaftCni(root: string, cniDir: string): void {
  const path = join(cniDir, CNI_FILE);
  if (!hasEntry(root, path)) return;
  throw TsflannelError.of(
    'raft-on-node',
    EXIT.conflict,
    `This node has ${path}, so its pods use a cluster from "tsflannel init" or "tsflannel join". Nothing was changed.`,
    'To keep that cluster, delete this DaemonSet without applying remove.yaml. To switch, drain the node, run "tsflannel leave" on it, and delete the file if it remains.',
  );
}

/** Whether a path exists, even as a link whose target only the node can see. */
function hasEntry(root: string, path: string): boolean {
  return lstatSync(join(root, path), { throwIfNoEntry: false }) !== undefined;
}

/** flannel's CNI configurations: the node's, then the ConfigMap's, which flannel would have copied to the node. */
function readFlannelFiles(root: string, { cniDir, netConfigPath }: KubeSettings): readonly CniFile[] {
  const onNode = readCniFolder(root, cniDir).filter(
    ({ type, path }) => type === 'flannel' || basename(path) === FLANNEL_FILE,
  );
  // Like net-conf.json, this file is not below the node's root.
  const inConfigMap = join(dirname(netConfigPath), 'cni-conf.json');
  return existsSync(inConfigMap) ? [...onNode, readCniFile('', inConfigMap)] : onNode;
}

function droppedSettingProblems(
  replaced: CniFile | undefined,
  networks: readonly Cidr[],
): readonly Problem[] {
  if (replaced?.network == null) return [];
  // Subnets and MTU are never lost, so they are not compared: flannel's plugin also takes the subnet from the lease,
  // and the agent keeps a lower MTU.
  const dropped = droppedSettings(replaced.network, { subnets: [], networks, mtu: 0 });
  const plugin = foreignPlugin(replaced);
  const settings = plugin === null ? dropped : [...dropped, `type ${plugin}`];
  return settings.length === 0 ? [] : [problem('cni-settings-dropped', { path: replaced.path, settings })];
}
