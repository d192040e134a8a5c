/** Fits sentences to the width of a terminal. Pure. */

/** The columns of the narrowest usual terminal. */
const WIDTH = 80;

/**
 * Breaks a text between words, so that it fits beside `indent` columns. Quoted text stays on one line, because it
 * may be a command to copy.
 */
export function wrap(text: string, indent = 0): string {
  const lines: string[] = [];
  for (const word of text.match(/[^\s"]*"[^"]*"\S*|\S+/g) ?? []) {
    const longer = `${lines.at(-1) ?? ''} ${word}`;
    if (lines.length > 0 && longer.length <= WIDTH - indent) lines[lines.length - 1] = longer;
    else lines.push(word);
  }
  return lines.join(`\n${' '.repeat(indent)}`);
}
