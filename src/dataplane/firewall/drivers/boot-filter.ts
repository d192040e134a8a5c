/**
 * Blocks outside traffic to Docker's bridges after a boot without an agent. A drop-in of Docker's unit loads an nftables
 * table before Docker starts, unless an agent has created that table already. The drop-in works without this program, and
 * stays for as long as Docker has a bridge that needs it.
 */

import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { writeFileAtomic } from '../../../lib/atomic-file.ts';
import { FAMILIES } from '../../../lib/net/ip.ts';
import { tableText } from '../../../linux/firewall/nft-text.ts';
import { DockerUnit } from '../../../runtime/docker-unit.ts';
import type { Runtime } from '../../../runtime/runtime.ts';
import { DOCKER } from '../../../runtime/runtimes.ts';
import { BRIDGE_FILTER, ISOLATION_TABLE } from '../rules/bridge-filter.ts';
import { ingressFilterRuleset, NFT_TABLE } from '../rules/ingress-filter.ts';

/** A drop-in, and the file beside it that has its rules. */
abstract class RulesetDropIn {
  /** The path of the drop-in. */
  readonly path: string;
  readonly #rulesetPath: string;
  readonly #section: string;

  protected constructor(root: string, name: string, unit: Runtime['bootUnit']) {
    const directory = join(root, `etc/systemd/system/${unit}.d`);
    this.#section = unit.endsWith('.socket') ? 'Socket' : 'Service';
    this.path = join(directory, `${name}.conf`);
    this.#rulesetPath = join(directory, `${name}.nft`);
  }

  exists(): boolean {
    return existsSync(this.path);
  }

  /** Removes the drop-in and its rules, and resolves to whether they existed. */
  async remove(): Promise<boolean> {
    const existed = this.exists();
    for (const path of [this.path, this.#rulesetPath]) await rm(path, { force: true });
    return existed;
  }

  /** Writes both files. A failure to load the rules does not keep Docker from starting: the "-" makes systemd continue. */
  protected async install(comment: string, table: string, ruleset: string): Promise<void> {
    const command = `nft list table ip ${table} >/dev/null 2>&1 || exec nft -f ${this.#rulesetPath}`;
    const options = { mode: 0o644, parentMode: 0o755 };
    await writeFileAtomic(this.#rulesetPath, ruleset, options);
    await writeFileAtomic(
      this.path,
      `${comment}\n\n[${this.#section}]\nExecStartPre=-/bin/sh -c '${command}'\n`,
      options,
    );
  }
}

/** Loads the ingress filter, for bridges on which Docker accepts any sender. */
export class BootFilter extends RulesetDropIn {
  /** `root` replaces the file system's root in tests. */
  constructor(root = '/') {
    super(root, 'tsflannel-guard', DOCKER.bootUnit);
  }

  /** Writes the drop-in and its rules. Idempotent. */
  write(openBridges: readonly string[]): Promise<void> {
    const comment = `# Created by tsflannel: blocks external hosts from the Docker network "tsflannel" while no agent runs, because Docker
# accepts any sender there. To remove it: "docker network rm tsflannel", then "tsflannel down" or remove tsflannel-guard.* here.`;
    const ruleset = FAMILIES.map((family) => ingressFilterRuleset(family, openBridges)).join('');
    return this.install(comment, NFT_TABLE, ruleset);
  }
}

/** Loads the bridge filter, for the bridges of all named networks. */
export class NetworksBootFilter extends RulesetDropIn {
  readonly #unit: DockerUnit;
  readonly #runtime: Runtime;

  /** `root` replaces the file system's root in tests. */
  constructor(root = '/', runtime: Runtime = DOCKER) {
    super(root, ISOLATION_TABLE, runtime.bootUnit);
    this.#runtime = runtime;
    this.#unit = new DockerUnit(root);
  }

  /** Writes the drop-in and its rules, unless Docker has no unit. Idempotent. */
  async write(): Promise<void> {
    if (this.#runtime === DOCKER && (await this.#unit.texts()).length === 0) return;
    const comment = `# Created by tsflannel: keeps the networks of "tsflannel network create" closed while no agent runs.
# To remove it: "docker network rm" for each of them, then "tsflannel down" or remove ${ISOLATION_TABLE}.* here.`;
    await this.install(
      this.#runtime.reword(comment),
      ISOLATION_TABLE,
      tableText(ISOLATION_TABLE, BRIDGE_FILTER),
    );
  }
}
