/** Reads the command line of the running dockerd, which its API does not tell. */
import { HostFiles } from '../../linux/foreign-files.ts';
import { findProcess } from '../../linux/proc/processes.ts';

/** The words of dockerd's command line; none if this process cannot see a dockerd. */
export async function readDaemonArguments(files: HostFiles = new HostFiles()): Promise<readonly string[]> {
  const pid = await findProcess(/^dockerd\n$/, files);
  const line = pid === null ? null : await files.text(`proc/${pid}/cmdline`);
  return line?.split('\0') ?? [];
}

/** The values of an option, given as `--dns VALUE` or `--dns=VALUE`. */
export function optionValues(words: readonly string[], option: string): readonly string[] {
  return words.flatMap((word, at) => {
    if (word === option) return words[at + 1] ?? [];
    return word.startsWith(`${option}=`) ? word.slice(option.length + 1) : [];
  });
}
