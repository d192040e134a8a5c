/** The commands of the program with their arguments and options, read from its own help. */

export interface CommandShape {
  /** For each position, whether the argument is required, optional or repeated. */
  readonly arguments: Readonly<Record<string, string>>;
  /** For each option `switch`, `value` or the words that it takes; then its default, if that is a literal value. */
  readonly options: Readonly<Record<string, readonly string[]>>;
}

/** Reads all commands by calling `help` for each. The global options are listed under the command "". */
export async function readCommands(
  help: (words: readonly string[]) => Promise<string>,
): Promise<Readonly<Record<string, CommandShape>>> {
  const commands: Record<string, CommandShape> = {};
  const read = async (words: readonly string[]): Promise<void> => {
    const own = (await help(words)).replace(/^(Global Options|Examples):\n(.+\n)+/gm, '');
    commands[words.join(' ')] = { arguments: argumentsOf(own, words.length), options: optionsOf(own) };
    for (const [, name = ''] of own.matchAll(/^ {2}([a-z][\w-]*)(?= )/gm))
      if (name !== 'help') await read([...words, name]);
  };
  await read([]);
  return commands;
}

function argumentsOf(help: string, depth: number): CommandShape['arguments'] {
  const [, usage = ''] = /^Usage: tsflannel (.*)/.exec(help) ?? [];
  // Options may follow as alternatives to the arguments, as in `HOST... | --leave`.
  const places = usage
    .replace(/ \| --.*/, '')
    .split(' ')
    .slice(depth)
    .filter((word) => word !== '[options]' && word !== '[command]');
  const kinds = places.map((word) =>
    word.includes('...') ? 'repeated' : word.startsWith('[') ? 'optional' : 'required',
  );
  return Object.fromEntries(kinds.map((kind, i) => [i + 1, kind]));
}

function optionsOf(help: string): CommandShape['options'] {
  const options = help.matchAll(/^ {2}(?:-\w, )?--([\w-]+)(?: <(.+?)>)? +(.*(?:\n {5,}\S.*)*)/gm);
  return Object.fromEntries(
    [...options].map(([, name = '', hint = '', text = '']) => {
      const words = /^[a-z-]+(\|[a-z-]+)+$/.test(hint) ? hint.split('|') : [hint === '' ? 'switch' : 'value'];
      const [, byDefault = ''] = /\bdefault:?\s+([^\s;:,)]+)/.exec(text) ?? [];
      const isValue = /[\d/]|^true$/.test(byDefault) || words.includes(byDefault);
      return [name, isValue ? [...words, `default ${byDefault}`] : words];
    }),
  );
}
