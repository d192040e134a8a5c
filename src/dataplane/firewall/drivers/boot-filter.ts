/**
 * Blocks outside traffic to Docker's unprotected bridges after a boot without an agent. A drop-in of Docker's unit
 * loads our nftables table before Docker starts, unless an agent has created that table already. The drop-in works without
 * this program, and stays for as long as Docker has such a bridge.
 */
import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { writeFileAtomic } from '../../../lib/atomic-file.ts';
import { FAMILIES } from '../../../lib/net/ip.ts';
import { ingressFilterRuleset, NFT_TABLE } from '../rules/ingress-filter.ts';

export class BootFilter {
  /** The path of the drop-in. The rules are in a file beside it, which systemd ignores. */
  readonly path: string;
  readonly #rulesetPath: string;

  /** `root` replaces the file system's root in tests. */
  constructor(root = '/') {
    this.path = join(root, 'etc/systemd/system/docker.service.d/tsflannel-guard.conf');
    this.#rulesetPath = join(dirname(this.path), 'tsflannel-guard.nft');
  }

  exists(): boolean {
    return existsSync(this.path);
  }

  /** Writes the drop-in and its rules. Idempotent. */
  async write(openBridges: readonly string[]): Promise<void> {
    const ruleset = FAMILIES.map((family) => ingressFilterRuleset(family, openBridges)).join('');
    const options = { mode: 0o644, parentMode: 0o755 };
    await writeFileAtomic(this.#rulesetPath, ruleset, options);
    await writeFileAtomic(this.path, dropIn(this.#rulesetPath), options);
  }

  /** Removes the drop-in and its rules, and resolves to whether they existed. */
  async remove(): Promise<boolean> {
    const existed = this.exists();
    for (const path of [this.path, this.#rulesetPath]) await rm(path, { force: true });
    return existed;
  }
}

/** The text of the drop-in. A failure does not keep Docker from starting: the "-" makes systemd log it and go on. */
function dropIn(rulesetPath: string): string {
  return `# Created by tsflannel: blocks external hosts from the Docker network "tsflannel" while no agent runs, because Docker
# accepts any sender there. To remove it: "docker network rm tsflannel", then "tsflannel down" or remove tsflannel-guard.* here.

[Service]
ExecStartPre=-/bin/sh -c 'nft list table ip ${NFT_TABLE} >/dev/null 2>&1 || exec nft -f ${rulesetPath}'
`;
}
