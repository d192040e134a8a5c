/**
 * Parses a file as systemd's `EnvironmentFile=` does. That differs from a shell: a line with `export` is
 * ignored, nothing is expanded, and a `#` after a value belongs to the value. Pure.
 */

const COMMENT = /[#;].*/.source;
const QUOTED = /(?:'[^']*'?|"(?:\\[\s\S]|[^"\\])*"?)/.source;
const UNQUOTED = /(?:\\[\s\S]|[^\\\r\n])*/.source;
/** A comment, or a name with an optional value. Quotes count only before the first unquoted character. */
const STATEMENT = new RegExp(
  String.raw`${COMMENT}|(?<name>\S[^=\r\n]*)(?:=[ \t]*(?<quoted>(?:${QUOTED}[ \t]*)*)(?<rest>${UNQUOTED}))?`,
  'g',
);

/** The variables by name. The last assignment wins. */
export function parseEnvironmentFile(text: string): Readonly<Record<string, string>> {
  const variables = new Map<string, string>();
  for (const { groups } of text.matchAll(STATEMENT)) {
    const { name = '', quoted = '', rest } = groups ?? {};
    if (rest === undefined || !/^[A-Za-z_]\w*$/.test(name.trimEnd())) continue;
    const parts = quoted.match(new RegExp(QUOTED, 'g')) ?? [];
    const unquoted = rest.replace(/\\(?:[\r\n]|(.))/g, '$1').trimEnd();
    variables.set(name.trimEnd(), parts.map(unquote).join('') + unquoted);
  }
  return Object.fromEntries(variables);
}

function unquote(part: string): string {
  if (part.startsWith("'")) return part.replaceAll("'", '');
  return part.replace(/\\(?:\n|(["\\`$]))|"/g, '$1');
}
