/** Generates docs/reference/errors.md from the table of error codes: `npm run docs`. */

import { writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { ERROR_CODES } from '../../src/lib/error-codes.ts';

const INTRODUCTION = `<!-- Generated from src/lib/error-codes.ts by "npm run docs". Do not edit. -->

# Exit codes and error codes

| exit code | meaning |
|---|---|
| 0 | success; \`status\` is healthy |
| 1 | failure |
| 2 | invalid usage or configuration |
| 3 | degraded: \`status\` has an error, or \`doctor\` has a warning or failure |
| 4 | no quorum within \`--timeout\`; also from \`status\` |
| 5 | the agent is not running |
| 6 | not authorised |
| 7 | conflict |
| 8 | timeout, also of \`ping\`, \`member drain\` and \`member resume\` |
| 9 | unsafe without \`--yes\` |

With \`--json\`, a command that fails prints one of the codes below in \`error.code\`, and the remedy in \`error.fix\`. The codes are stable, and
are grouped by exit code. A command that fails because of a [problem](problems.md) prints that problem's code.`;

export function errorReference(): string {
  const sections = Object.entries(ERROR_CODES).map(([exitCode, meanings]) => {
    const rows = Object.entries(meanings).map(([code, meaning]) => `| \`${code}\` | ${meaning} |`);
    return [`## Exit code ${exitCode}`, '', '| code | meaning |', '|---|---|', ...rows].join('\n');
  });
  return `${[INTRODUCTION, ...sections].join('\n\n')}\n`;
}

if (process.argv[1] === fileURLToPath(import.meta.url))
  writeFileSync('docs/reference/errors.md', errorReference());
