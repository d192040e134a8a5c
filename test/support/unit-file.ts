/** Reads systemd unit files as far as the tests need them: sections, continuation lines, and the shell of an Exec line. */

export interface Setting {
  readonly section: string;
  readonly key: string;
  readonly value: string;
}

export function parseUnit(text: string): readonly Setting[] {
  let section = '';
  const settings: Setting[] = [];
  for (const line of text.replace(/\\\n\s*/g, ' ').split('\n')) {
    const [, name] = /^\[(\w+)\]$/.exec(line) ?? [];
    if (name !== undefined) section = name;
    const [, key, value] = /^(\w+)=(.*)$/.exec(line) ?? [];
    if (key !== undefined && value !== undefined) settings.push({ section, key, value });
  }
  return settings;
}

/**
 * The arguments of an Exec line as systemd passes them on: quotes are removed, `$$` becomes `$`, and a word that is a
 * variable becomes the words of its value.
 */
export function execArguments(line: string, env: Readonly<Record<string, string>> = {}): readonly string[] {
  const words = line.match(/'[^']*'|\S+/g) ?? [];
  return words.flatMap((word) => {
    const [, variable] = /^\$(\w+)$/.exec(word) ?? [];
    if (variable !== undefined) return env[variable]?.match(/\S+/g) ?? [];
    return word.replace(/^'|'$/g, '').replaceAll('$$', '$');
  });
}
