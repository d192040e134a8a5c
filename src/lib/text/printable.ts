/** Makes text from files, arguments, Docker, other hosts or the kernel safe to show on a terminal. Pure. */

/**
 * Characters that a terminal interprets instead of showing: C0 and C1 controls, DEL, line and paragraph separators,
 * and the marks that reorder bidirectional text.
 */
const UNPRINTABLE: RegExp = /[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}]/gu;

/** Returns `text` as one line, with each control character written as in JSON: `\u001b`. JSON keeps its meaning. */
export function printable(text: string): string {
  return text.replace(UNPRINTABLE, escaped);
}

/** Like `printable`, but keeps line feeds and tabs. */
export function printableLines(text: string): string {
  return text.replace(UNPRINTABLE, (found) => (found === '\n' || found === '\t' ? found : escaped(found)));
}

function escaped(character: string): string {
  return `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`;
}

/** Matches control characters in JSON text, escaped or not. */
const CONTROL = /\\[bfnrtu]|[\u007f-\u009f]/;

/**
 * Replaces the control characters in a JSON value by spaces. To save time, a value without any is returned as
 * it is.
 */
export function withoutControls(json: unknown): unknown {
  const text = JSON.stringify(json);
  if (!CONTROL.test(text)) return json;
  return JSON.parse(text, (_, value: unknown) =>
    typeof value === 'string' ? value.replace(/\p{Cc}/gu, ' ') : value,
  );
}
