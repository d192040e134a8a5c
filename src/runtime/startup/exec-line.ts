/** Expands and compares the command of an Exec line in a systemd unit. Pure. */

import { unquoted, wordsOf } from '../../linux/systemd/exec-words.ts';

/** The arguments that the program gets. `$NAME` becomes the words of its value, and `${NAME}` a part of one word. */
export function argumentsOf(command: string, variable: (name: string) => string): readonly string[] {
  return wordsOf(command).flatMap((word) => {
    const [, whole] = /^\$(\w+)$/.exec(word) ?? [];
    if (whole !== undefined) return wordsOf(variable(whole)).map(unquoted);
    return unquoted(word).replace(/\$\{(\w+)\}/g, (_, name: string) => variable(name));
  });
}

/** The command without these options, each of which has a value: `--mtu=1450` or `--mtu 1450`. */
export function withoutOptions(command: string, options: readonly string[]): string {
  const words = wordsOf(command);
  const isOption = (word: string): boolean => options.includes(unquoted(word).replace(/=.*/, ''));
  const isValue = (at: number): boolean => options.includes(unquoted(words[at - 1] ?? ''));
  return words.filter((word, at) => !isOption(word) && !isValue(at)).join(' ');
}

/** The options of `command`, with their values, that `other` lacks. The program counts as an option. */
export function optionsOnlyIn(command: string, other: string): readonly string[] {
  const others = new Set(optionsOf(other));
  return optionsOf(command).filter((option) => !others.has(option));
}

function optionsOf(command: string): readonly string[] {
  const options: string[] = [];
  for (const word of wordsOf(command)) {
    const isValue = options.length > 0 && !/^(-|\$\w)/.test(word);
    options.push(isValue ? `${options.pop()} ${word}` : word);
  }
  return options;
}
