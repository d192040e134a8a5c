/** Asks nft and iptables whether saved rulesets would load at boot, as they are and without tsflannel's rules. */
import { basename } from 'node:path';
import { TsflannelError } from '../../lib/errors.ts';
import { type Exec, isCrash } from './exec.ts';
import { FILE_MIB_MAX, FILES_MAX, type SavedFile } from './saved-ruleset-files.ts';
import { isForIpv6, withIncludes } from './saved-ruleset-text.ts';

const NFT_CHECK: readonly string[] = ['nft', '--check', '-f', '-'];

/** `unknown`: the tool is missing or too slow, or an included file could not be read. */
type Outcome = 'loads' | 'fails' | 'unknown';

export class BootCheck {
  readonly #exec: Exec;
  /** The files that no other includes, each with all the files that it loads, itself among them. */
  readonly #entries: ReadonlyMap<SavedFile, ReadonlySet<SavedFile>>;

  constructor(exec: Exec, files: readonly SavedFile[]) {
    this.#exec = exec;
    const included = new Set(files.flatMap(includedBy));
    this.#entries = new Map(
      files.filter((file) => !included.has(file)).map((file) => [file, loadedBy(file)]),
    );
  }

  /** The files with tsflannel's rules that belong to a ruleset which does not load, but would without those rules. */
  async culprits(): Promise<ReadonlySet<SavedFile>> {
    let culprits = new Set<SavedFile>();
    for (const [entry, loaded] of this.#entries) {
      const suspects = new Set(loaded.values().filter(({ own }) => own !== null));
      if (suspects.size === 0) continue;
      const fails =
        (await this.#outcome(entry, new Set())) === 'fails' || (await this.#needInterfaces(suspects));
      if (!fails) continue;
      if ((await this.#outcome(entry, suspects)) === 'loads') culprits = culprits.union(suspects);
    }
    return culprits;
  }

  /** Those of the `wanted` files that can lose tsflannel's rules together, so that every ruleset with one of them loads. */
  async cleanable(wanted: ReadonlySet<SavedFile>): Promise<ReadonlySet<SavedFile>> {
    // Files that only include each other have no entry, and do not load.
    const reached = new Set(this.#entries.values().flatMap((loaded) => loaded.intersection(wanted)));
    for (const [entry, loaded] of this.#entries)
      if (!loaded.isDisjointFrom(reached) && (await this.#outcome(entry, reached)) !== 'loads')
        return await this.cleanable(reached.difference(loaded));
    return reached;
  }

  /** Whether tsflannel's tables in these files need interfaces that a boot lacks, as those of 1.3.0 need containers' ports. */
  async #needInterfaces(files: ReadonlySet<SavedFile>): Promise<boolean> {
    const tables = [...files].map(({ own }) => own?.tables).join('\n');
    if (tables.trim() === '') return false;
    const result = await this.#exec(['unshare', '--net', ...NFT_CHECK], tables).catch(() => null);
    return result?.stderr.includes('Interface does not exist') === true;
  }

  /** Tries the file `entry` with all that it includes, where the `cleaned` files lack tsflannel's rules. Changes no rule. */
  async #outcome(entry: SavedFile, cleaned: ReadonlySet<SavedFile>): Promise<Outcome> {
    const text = wholeText(entry, cleaned);
    if (text === null) return 'unknown';
    const input = Buffer.from(text, 'latin1').toString();
    const restore = isForIpv6(basename(entry.path), text) ? 'ip6tables-restore' : 'iptables-restore';
    try {
      // The flush hides the kernel's present rules, which a boot does not have.
      const { code } =
        entry.own?.format === 'iptables'
          ? await this.#exec([restore, '--test', '--wait=5'], input)
          : await this.#exec(NFT_CHECK, `flush ruleset\n${input}\n`);
      return code === 0 ? 'loads' : 'fails';
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
      return isCrash(error) ? 'fails' : 'unknown';
    }
  }
}

function includedBy({ includes }: SavedFile): readonly SavedFile[] {
  return [...includes.values()].flat();
}

function loadedBy(entry: SavedFile): ReadonlySet<SavedFile> {
  const loaded = new Set([entry]);
  for (const file of loaded) for (const included of includedBy(file)) loaded.add(included);
  return loaded;
}

/** The text of a file with its includes filled in. Null if one is unknown, or beyond the limits, as in a loop. */
function wholeText(entry: SavedFile, cleaned: ReadonlySet<SavedFile>): string | null {
  let filesLeft = FILES_MAX;
  let bytesLeft = FILE_MIB_MAX << 20;
  let isComplete = true;
  const textOf = (file: SavedFile): string => {
    const text = cleaned.has(file) && file.own !== null ? file.own.rest : file.text;
    filesLeft -= 1;
    bytesLeft -= text.length;
    isComplete &&= filesLeft >= 0 && bytesLeft >= 0;
    if (!isComplete) return '';
    return withIncludes(text, (path) => {
      const files = file.includes.get(path);
      isComplete &&= files !== undefined;
      return files?.map(textOf).join('\n') ?? '';
    });
  };
  const text = textOf(entry);
  return isComplete ? text : null;
}
