/** Quotes a path or another text as one word of a command that users paste into a shell, often as root. Pure. */
export function shellWord(text: string): string {
  return /^[\w%+,./:=@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}
