/**
 * Finds the places where a test reads an agent's lagging reports just once. Status, members, leases and the findings of
 * `doctor` follow a change some time later, so such a test fails on a busy machine. test/unit/single-reads.test.ts applies
 * this to the tests that run real agents.
 */
import { parseAst } from 'vitest/node';
import type { SourceFile } from './source-rules.ts';

/** The calls that read a report: a method of the lab's agent, a control method, or a command that does not wait itself. */
const READS = [
  /\.(status|members|memberNames|leases|doctor)\(\)$/,
  /\.ask\('(status|members|leases)', \{\}\)$/,
  /\.(cli|json)(<[^(]*>)?\(\['(status|members|leases)'(?![^\]]*'--wait')[^\]]*\]\)$/,
];
/** Only such files are parsed, which saves most of the time. */
const MENTIONS_REPORT = /[.'](status|members|memberNames|leases|doctor|reports|shows)[(']/;
/** The functions of test/support/eventually.ts. A read in their arguments is repeated, or is single on purpose. */
const WAITS = ['becomes', 'eventually', 'passes', 'until', 'readOnce'];
const FUNCTIONS = ['ArrowFunctionExpression', 'FunctionExpression', 'FunctionDeclaration'];
/** The nodes that give a name to the function in them. */
const DEFINITIONS = ['VariableDeclarator', 'Property', 'MethodDefinition', 'PropertyDefinition'];

/** A node of the syntax tree. Its children are in the order of the source. */
interface Syntax {
  readonly type: string;
  readonly start: number;
  readonly text: string;
  readonly parent: Syntax | null;
  readonly children: readonly Syntax[];
}

/** One line for each single read in the file, with what to do instead. */
export function singleReads(file: SourceFile): readonly string[] {
  if (!MENTIONS_REPORT.test(file.text)) return [];
  const program = syntaxOf(parseAst(file.text, { lang: 'ts' }), file.text, null);
  const calls = callsIn(program).filter((call) => !isIn(call, WAITS));
  const describe = (call: Syntax, advice: string): string => {
    const line = file.text.slice(0, call.start).split('\n').length;
    return `${file.path}:${line}: ${calleeName(call)}() ${advice}`;
  };
  return [
    ...unrepeatedReads(calls).map((call) =>
      describe(call, 'is read once. Await the value with shows or becomes, or mark the read with readOnce.'),
    ),
    ...calls
      .filter(isInspectedAfterWait)
      .map((call) =>
        describe(call, 'does not wait for what is read from its result. Pass it the expected value.'),
      ),
  ];
}

/** A helper that only returns what it reads is a read itself, so its callers have to wait. */
function unrepeatedReads(calls: readonly Syntax[]): readonly Syntax[] {
  const reads = new Set(calls.filter(({ text }) => READS.some((pattern) => pattern.test(text))));
  const unrepeated: Syntax[] = [];
  // The loop also visits the reads that it adds.
  for (const read of reads) {
    const helper = readingHelper(read);
    if (helper === undefined) unrepeated.push(read);
    for (const call of calls) if (helper !== undefined && calleeName(call) === helper) reads.add(call);
  }
  return unrepeated;
}

/** The name of the innermost named function around a node; undefined if there is none, or if it asserts something. */
function readingHelper(node: Syntax): string | undefined {
  for (const outer of ancestors(node).filter(({ type }) => FUNCTIONS.includes(type))) {
    const definition = outer.type === 'FunctionDeclaration' ? outer : outer.parent;
    if (definition === null || (definition !== outer && !DEFINITIONS.includes(definition.type))) continue;
    return /\bexpect[.(]/.test(outer.text) ? undefined : definition.children[0]?.text.match(/\w+/)?.[0];
  }
  return undefined;
}

/** Whether a test asserts on the result of `reports` or `shows`, or uses a problem of which it has awaited only the code. */
function isInspectedAfterWait(call: Syntax): boolean {
  const method = /\.(reports|shows)$/.exec(call.children[0]?.text ?? '')?.[1];
  if (method === undefined || call.parent?.type !== 'AwaitExpression') return false;
  const hasOnlyCode = method === 'reports' && call.children.length === 2;
  const isUsed = call.parent.parent?.type !== 'ExpressionStatement';
  return isIn(call, ['expect', 'soft']) || (hasOnlyCode && isUsed);
}

function isIn({ parent }: Syntax, callees: readonly string[]): boolean {
  if (parent === null) return false;
  return (parent.type === 'CallExpression' && callees.includes(calleeName(parent))) || isIn(parent, callees);
}

/** The name of the function or method that a call calls. */
function calleeName(call: Syntax): string {
  const [callee] = call.children;
  const name = callee?.type === 'MemberExpression' ? callee.children.at(-1) : callee;
  return name?.text ?? '';
}

/** The innermost first. */
function ancestors({ parent }: Syntax): readonly Syntax[] {
  return parent === null ? [] : [parent, ...ancestors(parent)];
}

function callsIn(node: Syntax, found: Syntax[] = []): readonly Syntax[] {
  if (node.type === 'CallExpression') found.push(node);
  for (const child of node.children) callsIn(child, found);
  return found;
}

interface ParsedNode {
  readonly type: string;
  readonly start: number;
  readonly end: number;
}

function syntaxOf(node: ParsedNode, source: string, parent: Syntax | null): Syntax {
  const children: Syntax[] = [];
  const syntax = {
    type: node.type,
    start: node.start,
    text: source.slice(node.start, node.end),
    parent,
    children,
  };
  for (const field of Object.values(node)) {
    if (isParsedNode(field)) children.push(syntaxOf(field, source, syntax));
    if (!Array.isArray(field)) continue;
    for (const item of field) if (isParsedNode(item)) children.push(syntaxOf(item, source, syntax));
  }
  children.sort((one, other) => one.start - other.start);
  return syntax;
}

function isParsedNode(value: unknown): value is ParsedNode {
  return typeof value === 'object' && value !== null && 'type' in value && 'start' in value;
}
