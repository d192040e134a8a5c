/**
 * Reads from the program's source every code of a refusal, problem or finding. Each object literal with `code`, `text` and
 * `fix` gives one. If its code is a parameter of the enclosing function, each call of that function gives one.
 */
import { buildSync } from 'esbuild';
import { parseAst } from 'vitest/node';
import { examplesOf, PROBLEM_CODES } from '../../src/api/problems/catalogue.ts';

type Program = ReturnType<typeof parseAst>;
type Expression = Extract<Program['body'][number], { type: 'ExpressionStatement' }>['expression'];
type Kind<T extends Expression['type']> = Extract<Expression, { type: T }>;

type Params = Kind<'ArrowFunctionExpression'>['params'];
interface Method {
  readonly type: 'MethodDefinition';
  readonly static: boolean;
  readonly key: { readonly name?: string };
  readonly value: { readonly params: Params };
}

/** A constant, or the index of the parameter that holds the value. */
type Value = string | number;
/** A code, and the exit code or severity that goes with it; empty where the object has neither. */
type Occurrence = readonly [code: Value, what: Value];
interface Scope {
  readonly name: string;
  readonly parameters: readonly (string | null)[];
}

/** Lists each code of the program whose first file is `entry`, with the code's exit codes and severities. */
export function codesOf(entry: string): Readonly<Record<string, readonly string[]>> {
  const options = {
    bundle: true,
    write: false,
    platform: 'node',
    format: 'esm',
    packages: 'external',
  } as const;
  const [bundle] = buildSync({ ...options, entryPoints: [entry] }).outputFiles;
  const program = parseAst(bundle?.text ?? '');
  const found = new Map<string, Occurrence>();
  const calls = new Map<string, Occurrence[]>();
  const constants = new Map<string, Expression>();
  visit(program, null, (node) => {
    if (node.type !== 'AssignmentExpression' || node.left.type !== 'Identifier') return;
    if (['Literal', 'ObjectExpression'].includes(node.right.type)) constants.set(node.left.name, node.right);
  });

  const keep = (codes: readonly Value[], whats: readonly Value[], scope: Scope | null): void => {
    for (const occurrence of codes.flatMap((code) => whats.map((what): Occurrence => [code, what]))) {
      const isWhole = occurrence.every((value) => typeof value === 'string');
      const key = isWhole ? occurrence.join() : `${scope?.name}(${occurrence.join()})`;
      if (found.has(key)) continue;
      found.set(key, occurrence);
      if (!isWhole && scope !== null) calls.set(scope.name, [...(calls.get(scope.name) ?? []), occurrence]);
    }
  };
  const inspect = (node: Expression, scope: Scope | null): void => {
    const read = (value: Expression): readonly Value[] => valuesOf(value, scope, constants);
    if (node.type === 'ObjectExpression') {
      const code = property(node, 'code');
      const what = property(node, 'exitCode') ?? property(node, 'severity');
      if (code && property(node, 'text') && property(node, 'fix'))
        keep(read(code), what ? read(what) : [''], scope);
    } else if (node.type === 'CallExpression') {
      const argument = (value: Value): readonly Value[] => {
        const passed = typeof value === 'number' ? node.arguments[value] : undefined;
        return passed === undefined ? [value] : passed.type === 'SpreadElement' ? [] : read(passed);
      };
      for (const [code, what] of calls.get(nameOf(node.callee)) ?? [])
        keep(argument(code), argument(what), scope);
    }
  };
  for (let before = -1; before !== found.size;) {
    before = found.size;
    visit(program, null, inspect);
  }

  const codes: Record<string, string[]> = {};
  for (const [code, what] of [...found.values()].sort())
    if (typeof code === 'string' && typeof what === 'string')
      codes[code] = [...(codes[code] ?? []), ...(what === '' ? [] : [what])];
  return codes;
}

/** Adds the codes of the problem catalogue, each with the severities of its examples. */
export function withCatalogue(codes: ReturnType<typeof codesOf>): ReturnType<typeof codesOf> {
  const problems = PROBLEM_CODES.map((code) => {
    const severities = examplesOf(code).map(({ severity }) => severity);
    return [code, [...new Set([...(codes[code] ?? []), ...severities])].sort()];
  });
  return { ...codes, ...Object.fromEntries(problems) };
}

/** Calls `inspect` for every expression, with the function that it is in. */
function visit(
  node: unknown,
  scope: Scope | null,
  inspect: (node: Expression, scope: Scope | null) => void,
): void {
  if (typeof node !== 'object' || node === null) return;
  if ('type' in node) inspect(node as Expression, scope);
  const inner = scopeOf(node as Program['body'][number]) ?? scope;
  for (const child of Object.values(node)) visit(child, inner, inspect);
}

/** The name of a called function. `TsflannelError.of` is the only method that takes a code. */
function nameOf(callee: Kind<'CallExpression'>['callee']): string {
  if (callee.type === 'Identifier') return callee.name;
  const isOfError = callee.type === 'MemberExpression' && nameOf(callee.object).endsWith('TsflannelError');
  return isOfError && callee.property.type === 'Identifier' ? `.${callee.property.name}` : '';
}

function scopeOf(node: Program['body'][number] | Method): Scope | null {
  if (node.type === 'MethodDefinition')
    return node.static ? scopeWith(`.${node.key.name}`, node.value.params) : null;
  return node.type === 'FunctionDeclaration' && node.id !== null
    ? scopeWith(node.id.name, node.params)
    : null;
}

function scopeWith(name: string, params: Params): Scope {
  const parameters = params.map((parameter) => {
    const name = parameter.type === 'AssignmentPattern' ? parameter.left : parameter;
    return name.type === 'Identifier' ? name.name : null;
  });
  return { name, parameters };
}

function valuesOf(
  node: Expression,
  scope: Scope | null,
  constants: ReadonlyMap<string, Expression>,
): readonly Value[] {
  const read = (value: Expression | undefined): readonly Value[] =>
    value === undefined ? [] : valuesOf(value, scope, constants);
  switch (node.type) {
    case 'Literal':
      return [String(node.value)];
    case 'ConditionalExpression':
      return [...read(node.consequent), ...read(node.alternate)];
    case 'Identifier': {
      const parameter = scope?.parameters.indexOf(node.name) ?? -1;
      return parameter >= 0 ? [parameter] : read(constants.get(node.name));
    }
    case 'MemberExpression': {
      const { object, property: key } = node;
      const whole = object.type === 'Identifier' ? constants.get(object.name) : undefined;
      return whole?.type === 'ObjectExpression' && key.type === 'Identifier'
        ? read(property(whole, key.name))
        : [];
    }
    default:
      return [];
  }
}

function property(node: Kind<'ObjectExpression'>, name: string): Expression | undefined {
  for (const one of node.properties)
    if (one.type === 'Property' && one.key.type === 'Identifier' && one.key.name === name) return one.value;
  return undefined;
}
