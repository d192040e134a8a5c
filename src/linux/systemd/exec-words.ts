/** Splits the command of a systemd Exec line into words. Quotes may start anywhere in a word. Pure. */

const QUOTED = /"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'/g;
/** The characters of a shell's operators, which end a word of an inline script. */
const OPERATORS = ';&|()`';

const wordBefore = (ends: string): string => String.raw`(?:${QUOTED.source}|\\.|[^\s${ends}])+`;
const WORD = new RegExp(wordBefore(''), 'g');
const SHELL_TOKEN = new RegExp(String.raw`${wordBefore(OPERATORS)}|\|\||[${OPERATORS}]`, 'g');

/** The words of a command as they are written, with their quotes and variables. */
export function wordsOf(command: string): readonly string[] {
  return command.match(WORD) ?? [];
}

/** Like `wordsOf`, but a shell's operators outside quotes are tokens of their own. */
export function shellTokensOf(script: string): readonly string[] {
  return script.match(SHELL_TOKEN) ?? [];
}

export function isOperator(token: string): boolean {
  return token === '||' || (token.length === 1 && OPERATORS.includes(token));
}

/** A word without its quotes. Between them, a backslash escapes a quote or a backslash. */
export function unquoted(word: string): string {
  return word.replace(QUOTED, (quoted) => quoted.slice(1, -1).replace(/\\(["'\\])/g, '$1'));
}
