/** Compiles `--iface-regex`: a JavaScript expression, which may also use the syntax of Go that flannel's users write. Pure. */

const POSIX_CLASSES: ReadonlyMap<string, RegExp> = new Map(
  Object.entries({
    alnum: /[0-9A-Za-z]/,
    alpha: /[A-Za-z]/,
    ascii: /\p{ASCII}/u,
    blank: /[\t ]/,
    cntrl: /\p{Cc}/u,
    digit: /\d/,
    graph: /[!-~]/,
    lower: /[a-z]/,
    print: /[ -~]/,
    punct: /[!-/:-@[-`{-~]/,
    space: /\s/,
    upper: /[A-Z]/,
    word: /\w/,
    xdigit: /[0-9A-Fa-f]/,
  }),
);
const ASCII: readonly string[] = Array.from({ length: 128 }, (_, code) => String.fromCharCode(code));
const SPELLINGS: Readonly<Record<string, string>> = { '\\A': '^', '\\z': '$', '(?P<': '(?<' };
const IGNORE_CASE = '(?i)';

const POSIX_CLASS = /\[:(\^?)([a-z]+):\]/g;
/**
 * Matches the parts that may need translation: quoted text, an escape, the start of a named group, or a
 * bracket expression.
 */
const TOKEN = /\\Q(.*?)(?:\\E|$)|\\.|\(\?P<|\[(?:\[:\^?[a-z]+:\]|\\.|[^\]\\])*\]?/g;

/** Compiles the expression; null if it is invalid. */
export function compileInterfacePattern(text: string): RegExp | null {
  const ignoresCase = text.startsWith(IGNORE_CASE);
  const source = ignoresCase ? text.slice(IGNORE_CASE.length) : text;
  try {
    return new RegExp(source.replace(TOKEN, translate), ignoresCase ? 'i' : '');
  } catch {
    return null;
  }
}

function translate(token: string, quoted: string | undefined): string {
  if (quoted !== undefined) return asLiteral(quoted);
  if (token.startsWith('[')) return `[${token.slice(1).replace(POSIX_CLASS, listMembers)}`;
  return SPELLINGS[token] ?? token;
}

function listMembers(whole: string, negation: string, name: string): string {
  const members = POSIX_CLASSES.get(name);
  if (members === undefined) throw new SyntaxError(`unknown class ${whole}`);
  return asLiteral(ASCII.filter((character) => members.test(character) === (negation === '')).join(''));
}

function asLiteral(text: string): string {
  return text.replace(/\W/g, '\\$&');
}
