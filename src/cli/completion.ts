/**
 * `completion`: prints a completion script for a shell, made from the tree of commands. The scripts are static, so that the
 * tab key does not start Node. They complete commands, options, their words and files, but no names of hosts or tokens.
 */
import { EXIT, refuse, TsflannelError } from '../errors.ts';
import {
  type Call,
  type CommandSpec,
  type CommandTree,
  callsOf,
  parseValue,
  type Value,
} from './command-tree.ts';
import type { OptionHelp } from './options.ts';

export const SHELLS = ['bash', 'zsh', 'fish'] as const;
export type Shell = (typeof SHELLS)[number];

export const completion = (loadCommands: () => Promise<CommandTree>): CommandSpec => ({
  usage: 'completion <bash|zsh|fish>',
  summary: 'print a script that completes commands and options in your shell',
  examples: [
    'source <(tsflannel completion bash)    in ~/.bashrc',
    'source <(tsflannel completion zsh)     in ~/.zshrc, after compinit',
    'tsflannel completion fish >~/.config/fish/completions/tsflannel.fish',
  ],
  async run(context, [name = '']) {
    const shell = SHELLS.find((each) => each === name);
    if (shell === undefined)
      throw new TsflannelError(
        refuse(
          'unknown-shell',
          EXIT.usage,
          `There is no completion for "${name}", only for ${SHELLS.join(', ')}.`,
          'See "tsflannel completion --help".',
        ),
      );
    const script = completionScript(shell, await loadCommands());
    context.output.report({ document: { shell, script }, text: script });
    return EXIT.ok;
  },
});

type Options = readonly OptionHelp[];

export function completionScript(shell: Shell, tree: CommandTree): string {
  const calls = callsOf(tree);
  if (shell === 'bash') return bash(calls, tree.options);
  return shell === 'zsh' ? zsh(calls, tree.options) : fish(calls, tree.options);
}

/** A place in the command line, as a pattern of bash, and what can be completed there. */
interface Place {
  readonly pattern: string;
  readonly value: Value;
}

/**
 * The bash script. The words before the cursor are joined to a path such as "/member/promote", by which the script finds
 * what follows.
 */
function bash(calls: readonly Call[], everywhere: Options): string {
  const values = [
    ...bashValues('*', everywhere),
    ...calls.flatMap((call) => bashValues(pathOf(call), call.options)),
  ];
  const next = calls
    .filter(({ commands }) => commands.length > 0)
    .map((call) => ({ pattern: `${pathOf(call)}:0`, value: words(call.commands.map(({ name }) => name)) }));
  const args = calls.flatMap((call) =>
    call.args.map((value, index) => ({ pattern: `${pathOf(call)}:${index}`, value })),
  );
  const options = calls
    .filter((call) => call.options.length > 0)
    .map((call) => `${pathOf(call)}) options+=' ${optionWords(call.options)}' ;;`);
  return `# bash completion for tsflannel. Load it with: source <(tsflannel completion bash)

_tsflannel_takes_value() {
  case $1 in
    ${values.map(({ pattern }) => pattern).join(' | ')}) return 0 ;;
  esac
  return 1
}

_tsflannel() {
  local cur=\${COMP_WORDS[COMP_CWORD]} prev=\${COMP_WORDS[COMP_CWORD - 1]} path= arg=0 i word
  COMPREPLY=()
  # bash makes --option=value three words.
  if [[ $cur == = ]]; then cur=; elif [[ $prev == = ]]; then prev=\${COMP_WORDS[COMP_CWORD - 2]}; fi
  for ((i = 1; i < COMP_CWORD; i++)); do
    word=\${COMP_WORDS[i]}
    if [[ $word == -* ]]; then
      if _tsflannel_takes_value "$path:$word"; then
        if [[ \${COMP_WORDS[i + 1]} == = ]]; then ((i += 2)); else ((i += 1)); fi
      fi
      continue
    fi
    case $path/$word in
      ${calls.slice(1).map(pathOf).join(' | ')}) path+=/$word ;;
      *) ((arg += 1)) ;;
    esac
  done
  if _tsflannel_takes_value "$path:$prev"; then
    case $path:$prev in
      ${bashArms(values).join('\n      ')}
    esac
  elif [[ $cur == -* ]]; then
    local options='${optionWords(everywhere)} --help'
    case $path in
      ${options.join('\n      ')}
    esac
    mapfile -t COMPREPLY < <(compgen -W "$options" -- "$cur")
  else
    case $path:$arg in
      ${bashArms([...next, ...args]).join('\n      ')}
    esac
  fi
}

complete -o filenames -F _tsflannel tsflannel
`;
}

function bashValues(path: string, options: Options): readonly Place[] {
  return options.flatMap(({ name, hint }) =>
    hint === null ? [] : [{ pattern: `${path}:--${name}`, value: parseValue(hint) }],
  );
}

function bashArms(places: readonly Place[]): readonly string[] {
  return places.flatMap(({ pattern, value }) => {
    if (value.kind === 'other') return [];
    const action =
      value.kind === 'words' ? `-W '${value.words.join(' ')}'` : value.kind === 'file' ? '-f' : '-d';
    return [`${pattern}) mapfile -t COMPREPLY < <(compgen ${action} -- "$cur") ;;`];
  });
}

/** The zsh script: one function for each command, which is called with the words from its name on. */
function zsh(calls: readonly Call[], everywhere: Options): string {
  const functions = calls.map((call) => {
    const hasNext = call.commands.length > 0;
    const specs = [
      ...[...call.options, ...everywhere].map(zshOption),
      '(- *)--help[show the help]',
      ...call.args.map((value, index) => `${index + 1}:argument:${zshAction(value)}`),
      ...(hasNext ? ['1:command:->command', '*::arguments:->arguments'] : []),
    ];
    const lines = ['  _arguments -C', ...specs.map(quote)].join(' \\\n    ');
    return `${functionName(call.words)}() {\n  local state line\n${lines}${hasNext ? zshNext(call) : ''}\n}`;
  });
  return `#compdef tsflannel
# zsh completion for tsflannel. Put it on the fpath as _tsflannel, or: source <(tsflannel completion zsh)

${functions.join('\n\n')}

if [[ $funcstack[1] == _tsflannel ]]; then _tsflannel "$@"; else compdef _tsflannel tsflannel; fi
`;
}

function zshNext({ words: path, commands }: Call): string {
  const described = commands.map(({ name, summary }) => quote(`${name}:${summary}`));
  return `
  case $state in
    command)
      local -a commands=(
        ${described.join('\n        ')}
      )
      _describe command commands ;;
    arguments)
      case $line[1] in
        ${commands.map(({ name }) => `${name}) ${functionName([...path, name])} ;;`).join('\n        ')}
      esac ;;
  esac`;
}

function zshOption({ name, hint, help, repeatable }: OptionHelp): string {
  const option = `${repeatable === true ? '*' : ''}--${name}`;
  if (hint === null) return `${option}[${zshText(help)}]`;
  return `${option}=[${zshText(help)}]:${zshText(hint)}:${zshAction(parseValue(hint))}`;
}

function zshAction(value: Value): string {
  if (value.kind === 'words') return `(${value.words.join(' ')})`;
  if (value.kind === 'file') return '_files';
  return value.kind === 'directory' ? '_files -/' : ' ';
}

function zshText(text: string): string {
  return text.replaceAll(/[[\]:\\]/g, String.raw`\$&`);
}

/** The fish script. `__tsflannel_at` tells whether the words before the cursor are exactly this command. */
function fish(calls: readonly Call[], everywhere: Options): string {
  const valued = [...everywhere, ...calls.flatMap(({ options }) => options)].filter(
    ({ hint }) => hint !== null,
  );
  const paths = calls.slice(1).map((call) => fishQuote(call.words.join(' ')));
  return `# fish completion for tsflannel. Load it with: tsflannel completion fish | source

function __tsflannel_at
    set -l path
    set -l skip 0
    for word in (commandline -opc)[2..-1]
        if test $skip = 1
            set skip 0
        else if contains -- $word ${[...new Set(valued.map(({ name }) => `--${name}`))].join(' ')}
            set skip 1
        else if not string match -q -- '-*' $word
            and contains -- (string join ' ' $path $word) ${paths.join(' ')}
            set -a path $word
        end
    end
    test "$path" = "$argv"
end

complete -c tsflannel -f
${everywhere.map((option) => `complete -c tsflannel ${fishOption(option)}`).join('\n')}
complete -c tsflannel -l help -d 'show the help'
${calls.flatMap(fishCall).join('\n')}
`;
}

function fishCall({ words: path, commands, args, options }: Call): readonly string[] {
  const at = `complete -c tsflannel -n ${fishQuote(['__tsflannel_at', ...path].join(' '))}`;
  return [
    ...commands.map(({ name, summary }) => `${at} -a ${name} -d ${fishQuote(summary)}`),
    ...args.slice(0, 1).map((value) => `${at} ${fishValue(value)}`),
    ...options.map((option) => `${at} ${fishOption(option)}`),
  ];
}

function fishOption({ name, hint, help }: OptionHelp): string {
  const value = hint === null ? '' : ` -r ${fishValue(parseValue(hint))}`;
  return `-l ${name}${value} -d ${fishQuote(help)}`;
}

/** The fish flags that complete a value. Fish completes files everywhere unless it is told not to (`-f`). */
function fishValue(value: Value): string {
  if (value.kind === 'words') return `-f -a ${fishQuote(value.words.join(' '))}`;
  if (value.kind === 'file') return '-F';
  return value.kind === 'directory' ? "-f -a '(__fish_complete_directories)'" : '-f';
}

function pathOf({ words: path }: Call): string {
  return path.map((word) => `/${word}`).join('');
}

function optionWords(options: Options): string {
  return options.map(({ name }) => `--${name}`).join(' ');
}

function words(list: readonly string[]): Value {
  return { kind: 'words', words: list };
}

function functionName(path: readonly string[]): string {
  return ['_tsflannel', ...path].join('_').replaceAll('-', '_');
}

function quote(text: string): string {
  return `'${text.replaceAll("'", String.raw`'\''`)}'`;
}

function fishQuote(text: string): string {
  return `'${text.replaceAll(/['\\]/g, String.raw`\$&`)}'`;
}
