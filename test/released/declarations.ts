/**
 * The types that a library shows to its users, as one declaration file: what its first file exports, and whatever that
 * mentions. Private members are left out, because a class that has some is like no other class.
 */
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

interface Declaration {
  readonly file: string;
  readonly name: string;
  readonly text: string;
}

/** Branded types, whose values only the library makes. The released declarations import them from today's library. */
const BRANDED = ['ReplicaId', 'Term', 'LogIndex'];

/** `entry` is the library's index.d.ts, as tsc has written it. */
export function publicDeclarations(entry: string): string {
  const exported = [...readModule(entry).keys()];
  /** The name of each declaration in the merged file, where two from different files must not clash. */
  const names = new Map<string, string>();
  const nameOf = ({ file, name }: Declaration): string => {
    const key = `${file} ${name}`;
    const unique = names.get(key) ?? ([...names.values()].includes(name) ? `${name}_` : name);
    names.set(key, unique);
    return unique;
  };
  const texts = new Map<string, string>();
  const add = (declaration: Declaration): void => {
    const unique = nameOf(declaration);
    if (texts.has(unique)) return;
    texts.set(unique, declaration.text);
    if (!declaration.file.startsWith('/')) return;
    const text = declaration.text.replace(/\b[A-Z]\w*\b/g, (word) => {
      const mentioned = BRANDED.includes(word) ? undefined : find(declaration.file, word);
      if (mentioned === undefined) return word;
      add(mentioned);
      return nameOf(mentioned);
    });
    texts.set(unique, text);
  };
  const first = exported.flatMap((name) => find(entry, name) ?? []);
  for (const declaration of first) nameOf(declaration);
  for (const declaration of first) if (!BRANDED.includes(declaration.name)) add(declaration);
  // A class that is exported as a type has no value at run time.
  const typesOnly: readonly string[] =
    readFileSync(entry, 'utf8').match(/(?<=^export type \{[^}]*|\btype )\b\w+/gm) ?? [];
  const specifiers = exported.map((name) => (typesOnly.includes(name) ? `type ${name}` : name));
  return [
    `import type { ${BRANDED.join(', ')} } from 'tsflannel/raft';`,
    ...texts.values(),
    `export { ${specifiers.join(', ')} };`,
    '',
  ].join('\n');
}

/** The declaration that a name stands for in a file. */
function find(file: string, name: string): Declaration | undefined {
  const text = readModule(file).get(name);
  const from = /^from (.*)/.exec(text ?? '')?.[1];
  if (from?.startsWith('.') === true) return find(join(dirname(file), from.replace(/\.ts$/, '.d.ts')), name);
  if (from !== undefined) return { file: from, name, text: `import type { ${name} } from '${from}';` };
  return text === undefined ? undefined : { file, name, text };
}

const modules = new Map<string, ReadonlyMap<string, string>>();

/**
 * The names that a file knows: each with its declaration, or `from` and where it comes from. tsc begins every
 * declaration at the start of a line, and indents what is in it.
 */
function readModule(path: string): ReadonlyMap<string, string> {
  const known = modules.get(path);
  if (known !== undefined) return known;
  const names = new Map<string, string>();
  const text = readFileSync(path, 'utf8')
    .replace(/^ *(\/\*\*[\s\S]*?\*\/|#private;|\/\/#.*)\n?/gm, '')
    .replace('private constructor()', 'private constructor(...args: never[])');
  for (const statement of text.split(/\n(?=\w)/)) {
    const [, list = '', from] = /^(?:import|export) (?:type )?\{([^}]*)\} from '(.*)'/.exec(statement) ?? [];
    for (const name of list.match(/\w+(?=\s*(,|$))/g) ?? []) names.set(name, `from ${from}`);
    const [, name] =
      /^(?:export )?(?:declare )?(?:const|class|function|interface|type) (\w+)/.exec(statement) ?? [];
    if (name !== undefined) names.set(name, statement.replace(/^export /, '').trim());
  }
  modules.set(path, names);
  return names;
}
