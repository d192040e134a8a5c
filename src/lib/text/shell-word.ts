/** Quotes any text as one word for a POSIX shell: in advice that users paste, and in commands that run over SSH. Pure. */
export function shellWord(text: string): string {
  return /^[\w%+,./:=@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}
