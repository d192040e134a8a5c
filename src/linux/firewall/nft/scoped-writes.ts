/**
 * Keeps nft from reading other programs' tables during a write. nft first reads the sets of all tables, and versions up
 * to 1.1.1 crash on sets that a newer nft has created. To change one element, nft also fetches every range in those
 * sets, which takes a second for 100,000 ranges. But if a script ends by listing a table, nft reads only that table:
 * the script's *scope*.
 *
 * This behaviour is undocumented and needs a new nft process for each write, so scopes are used only after nft has
 * crashed, or for element changes once many ranges have been seen in foreign sets.
 */
import { randomBytes } from 'node:crypto';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { type Exec, type ExecResult, isCrash } from '../exec.ts';
import type { RuleChanges } from '../ruleset-watch.ts';
import { SCOPE_TABLE } from './nft-description.ts';
import { emptyScope, terseListing } from './nft-text.ts';

/** The family and name in the line with which a script begins its commands for a table. */
const HEADING = /(?<=^table )\w+ \S+$/gm;

export function scopingExec(run: Exec, watch: Pick<RuleChanges, 'hasManyForeignRanges'> | null): Exec {
  let hasCrashed = false;

  return async (argv, input) => {
    if (argv[0] !== 'nft' || input === undefined) return await run(argv, input);
    if (!hasCrashed && /^(add|delete) element /m.test(input) && watch?.hasManyForeignRanges()) {
      const result = await runScoped(run, input);
      // Linux before 5.12 rejects the empty scope of a script that replaces tables. Such a script is retried below
      // without a scope.
      if (result.code === 0 || editedTables(input).length > 0) return result;
    }
    try {
      if (!hasCrashed) return await run(argv, input);
    } catch (error) {
      if (!isCrash(error)) throw error;
      hasCrashed = true;
    }
    return await runScoped(run, input);
  };
}

async function runScoped(run: Exec, script: string): Promise<ExecResult> {
  // A script can have only one scope, so edits in several address families run as one transaction per family.
  for (const part of editedTables(script).length > 1 ? splitByFamily(script) : [script]) {
    const result = await run(['nft', '--terse', '-f', '-'], `${part}${scopeOf(part)}\n`);
    if (result.code !== 0) return result;
  }
  return { code: 0, stdout: '', stderr: '' };
}

/**
 * The last line for a script, which limits nft to reading the table that the script edits. A script that only deletes
 * or replaces tables gets an empty scope, because nft need not read any table for it.
 */
function scopeOf(script: string): string {
  const [edited] = editedTables(script);
  return edited === undefined
    ? emptyScope(`${SCOPE_TABLE}-${randomBytes(4).toString('hex')}`)
    : terseListing(edited);
}

/** The tables that a script changes in place. */
function editedTables(script: string): readonly string[] {
  return [...new Set(script.match(HEADING))].filter((table) => !script.includes(`delete table ${table}\n`));
}

function splitByFamily(script: string): readonly string[] {
  const sections = script.split(/^(?=table \w+ \S+$)/m);
  const byFamily = groupBy(sections, (section) => section.split(' ', 2)[1]);
  return [...byFamily.values()].map((same) => same.join(''));
}
