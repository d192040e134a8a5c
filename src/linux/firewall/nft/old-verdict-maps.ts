/**
 * Rewrites the declarations of verdict maps from `typeof` to `type` for old versions of nft. With `typeof`, nft 1.0.2
 * lists such maps wrongly and cannot add a rule that uses one. Listings are translated back, so callers see only one
 * spelling.
 */
import type { Exec } from '../exec.ts';
import { isOwnTable } from './nft-description.ts';
import { plainType, portable } from './nft-text.ts';

const WITH_TYPEOF = /(?<=^\t\t)typeof .* : verdict$/gm;
const WITH_TYPE = /(?<=^\t\t)type (?:(?:ifname|ipv[46]_addr) [.:] )+verdict$/gm;
/**
 * Matches the nft versions that get `type`, which is safe when they write it. From 1.1.2 on, nft records `type` in a
 * form that crashes older versions. Versions in between are left out, because distributions still patch them and may
 * backport that change.
 */
const OLD_VERSION = /^nftables v1\.0\.[0-8]\b/;

export function withOldVerdictMaps(run: Exec): Exec {
  /**
   * Rewrites the matching lines if nft is old. It checks the version each time, because nft may be upgraded
   * under a running agent. Maps are seldom declared or listed.
   */
  async function translate(
    text: string,
    pattern: RegExp,
    rewrite: (line: string) => string,
  ): Promise<string> {
    if (text.search(pattern) < 0) return text;
    const { stdout } = await run(['nft', '--version']);
    return OLD_VERSION.test(stdout) ? text.replace(pattern, rewrite) : text;
  }

  return async (argv, input) => {
    if (input !== undefined) return await run(argv, await translate(input, WITH_TYPEOF, plainType));
    const result = await run(argv);
    if (!isOwnTable(argv.at(-1) ?? '')) return result;
    return { ...result, stdout: await translate(result.stdout, WITH_TYPE, portable) };
  };
}
