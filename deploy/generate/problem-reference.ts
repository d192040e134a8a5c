/** Generates docs/reference/problems.md from the catalogue of problems: `npm run docs`. */

import { writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { entryOf, examplesOf, PROBLEM_CODES, type ProblemCode } from '../../src/api/problems/catalogue.ts';
import { CAUSE_CODES } from '../../src/api/problems/cause-codes.ts';
import { REPAIRS } from '../../src/api/problems/definition.ts';
import { ERROR_PROBLEMS } from '../../src/api/problems/errors.ts';
import { KUBERNETES_TERMS } from '../../src/api/problems/runtime-terms.ts';
import type { Problem } from '../../src/api/status.ts';

const INTRODUCTION = `<!-- Generated from src/api/problems by "npm run docs". Do not edit. -->

# Problems

Every problem that \`tsflannel status\`, [\`tsflannel doctor\`](doctor.md) and the web UI can report, by code. The same code
appears in JSON output, in the log and in the metrics. Codes are stable; texts may change. An **error** makes the host
degraded, and a **warning** does not.

A problem is not shown beside one that explains it, and a problem that concerns many hosts is shown once.
\`status --json\` lists them all: \`explainedBy\` holds the code of the cause, \`containers\` limits a cause to the problems of those containers, and \`peers\` names the other hosts that a problem is
about. Some also have \`traits\`, the facts by which tsflannel merges them. Health, exit codes and metrics count every problem.

"On Kubernetes" shows what an agent with \`--kube-subnet-mgr\` says instead.`;

export function problemReference(): string {
  const errors = Object.entries(ERROR_PROBLEMS).map(
    ([code, { title, check }]) => `| \`${code}\` | ${title} | ${check} |`,
  );
  const causes = Object.entries(CAUSE_CODES).map(([code, meaning]) => `| \`${code}\` | ${meaning} |`);
  return `${[
    INTRODUCTION,
    ...PROBLEM_CODES.toSorted().map(section),
    '## Errors that persist',
    'A running agent also reports an error that it keeps meeting, with the text and fix of that error. These are the usual ones.',
    ['| code | meaning | check of `doctor` |', '|---|---|---|', ...errors].join('\n'),
    '## Causes that why reports',
    'The JSON output of [`tsflannel why`](why.md) has one of these in `conclusion.code` if it has found a cause.',
    ['| code | cause |', '|---|---|', ...causes].join('\n'),
  ].join('\n\n')}\n`;
}

function section(code: ProblemCode): string {
  const { title, check, explainedBy = [], repair } = entryOf(code);
  const examples = examplesOf(code);
  const warning = entryOf(code).isAdvisory ? 'advisory warning' : 'warning';
  const severities = [
    ...new Set(examples.map(({ severity }) => (severity === 'error' ? severity : warning))),
  ].join(' or ');
  const facts = [
    `**${title}** (${severities}, check ${check}).`,
    ...(explainedBy.length === 0 ? [] : [`Explained by ${explainedBy.map(link).join(', ')}.`]),
    ...(repair === undefined ? [] : [`\`doctor --fix\` ${REPAIRS[repair]}.`]),
  ];
  const texts = examples.map(format);
  const variants = new Set(
    examplesOf(code, KUBERNETES_TERMS)
      .map(format)
      .filter((text) => !texts.includes(text)),
  );
  const onKubernetes = variants.size === 0 ? [] : ['On Kubernetes:', codeBlock([...variants])];
  return [`## ${code}`, facts.join(' '), codeBlock(texts), ...onKubernetes].join('\n\n');
}

function format({ text, fix }: Problem): string {
  return `${text}\n  ${fix}`;
}

function codeBlock(texts: readonly string[]): string {
  return `\`\`\`text\n${texts.join('\n\n')}\n\`\`\``;
}

function link(code: string): string {
  return `[\`${code}\`](#${code in ERROR_PROBLEMS ? 'errors-that-persist' : code})`;
}

if (process.argv[1] === fileURLToPath(import.meta.url))
  writeFileSync(process.argv[2] ?? 'docs/reference/problems.md', problemReference());
