/** Finds the rules of a boot filter that 0.2.0 or an earlier release wrote. Pure. */

/** The path of the separate file that held the rules, beside the drop-in that loaded it. */
export function separateRulesetPath(dropInPath: string): string {
  return dropInPath.replace(/\.conf$/, '.nft');
}
