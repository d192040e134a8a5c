/**
 * The text of a drop-in that loads nftables rules before a unit starts. The rules are an argument of the command, because
 * SELinux does not let nft read files in systemd's directories. deploy/debian/postrm reads them too. Pure.
 */
import { SCOPE_TABLE, type Table, type TableName } from '../../linux/firewall/nft/nft-description.ts';
import { dropTable, emptyScope, plainType, tableText } from '../../linux/firewall/nft/nft-text.ts';
import type { Runtime } from '../runtime.ts';

export interface RulesetDropIn {
  readonly comment: string;
  /** The rules are loaded unless a table of this name exists in `family`, which is `ip` by default. */
  readonly table: TableName;
  readonly family?: 'ip' | 'ip6';
  readonly tables: readonly Table[];
  /** Shell statements that exit if no rules are needed. With them, the rules replace a table that exists. */
  readonly check?: string | undefined;
  /** What follows if the rules are missing. */
  readonly risk?: string;
}

/**
 * The only verdict map type in these rules. If nft is old, the drop-in rewrites the type at boot (see
 * old-verdict-maps.ts).
 */
const VERDICT_MAP = 'typeof iifname : verdict';
const FOR_OLD_NFT = `if nft --version | grep -q "v1.0.[0-8] "; then \\
set -- "$$(printf %%s "$$1" | sed "s/${VERDICT_MAP}/${plainType(VERDICT_MAP)}/g")"; fi; \\
`;

/**
 * The text of the drop-in for `unit`. A failure to load the rules is logged as an error ("<3>"). The "-" lets the unit
 * start anyway: the drop-in outlives this program, and removing the package nftables must not stop every container of
 * the host. Exit code 139 means that nft crashed while reading another program's sets; the second attempt avoids
 * reading them.
 */
export function rulesetDropInText(
  unit: Runtime['bootUnit'],
  {
    comment,
    table,
    family = 'ip',
    tables,
    check,
    risk = 'external hosts may reach containers',
  }: RulesetDropIn,
): string {
  const failure = `<3>tsflannel: Cannot load the nftables table ${table}, so ${risk}. Install nftables or correct the error above, then restart ${unit}.`;
  // The message is passed in a variable, because "systemctl status" prints the command line, and would show the error
  // text on a healthy host too.
  const variable = `NOTE_${table.toUpperCase().replaceAll('-', '_')}`;
  const ruleset = tables
    .map((one) => (check ? dropTable(one.family, table) : '') + tableText(table, one))
    .join('');
  // systemd joins the lines, so each statement needs a semicolon.
  const lines = ruleset
    .trimEnd()
    .split('\n')
    .filter((line) => line !== '')
    .map((line) => `  ${escapedInQuotes(line.replaceAll('\t', '  '))}${/[{;]$/.test(line) ? '' : ';'} \\\n`);
  const test = check
    ? `${escapedInQuotes(check)}; `
    : `nft list table ${family} ${table} >/dev/null 2>&1 || `;
  return `${comment}

[${unit.endsWith('.socket') ? 'Socket' : 'Service'}]
Environment="${variable}=${failure}"
ExecStartPre=-/bin/sh -c '${ruleset.includes(VERDICT_MAP) ? FOR_OLD_NFT : ''}${test}nft "$$1" || \\
{ [ $$? = 139 ] && nft "$$1 ${emptyScope(SCOPE_TABLE)}" >/dev/null; } || \\
{ echo "$$${variable}" >&2; exit 1; }' sh '\\
${lines.join('')}'
`;
}

/** The rules in the text of a drop-in, as input for nft; empty if it has none. */
export function rulesetIn(text: string): string {
  const lines = [...text.matchAll(/^ {2}(.*) \\$/gm)].map(([, line]) => line);
  return lines.join('\n').replace(/\\(.)|([%$])\2/g, '$1$2');
}

/** Escapes text between single quotes in an Exec line. */
export function escapedInQuotes(text: string): string {
  return text.replace(/['\\]/g, '\\$&').replace(/[%$]/g, '$&$&').replaceAll('\n', '\\n');
}
