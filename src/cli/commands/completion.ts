/**
 * `completion`: prints a completion script for a shell, made from the tree of commands. The scripts are static, so that
 * the tab key does not start Node. They complete commands, options, fixed values and file names, but no names of hosts
 * or tokens.
 */
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import {
  type CommandNode,
  type CommandSpec,
  type CommandTree,
  flattenTree,
  parseValue,
  type Value,
} from '../command-tree.ts';
import type { OptionHelp } from '../options.ts';

export const SHELLS = ['bash', 'zsh', 'fish'] as const;
export type Shell = (typeof SHELLS)[number];

export const completion = (loadCommands: () => Promise<CommandTree>): CommandSpec => ({
  usage: 'completion <bash|zsh|fish>',
  summary: 'print a shell completion script',
  examples: [
    'source <(tsflannel completion bash)    in ~/.bashrc',
    'source <(tsflannel completion zsh)     in ~/.zshrc, after compinit',
    'tsflannel completion fish >~/.config/fish/completions/tsflannel.fish',
  ],
  async run(context, [name = '']) {
    const shell = SHELLS.find((each) => each === name);
    if (shell === undefined)
      throw TsflannelError.of(
        'unknown-shell',
        EXIT.usage,
        `There is no completion for "${name}", only for ${SHELLS.join(', ')}.`,
        'See "tsflannel completion --help".',
      );
    const script = completionScript(shell, await loadCommands());
    context.output.report({ document: { shell, script }, text: script });
  },
});

type Options = readonly OptionHelp[];

function completionScript(shell: Shell, tree: CommandTree): string {
  const nodes = flattenTree(tree);
  if (shell === 'bash') return bash(nodes, tree.options);
  return shell === 'zsh' ? zsh(nodes, tree.options) : fish(nodes, tree.options);
}

/** A position in the command line, as a `case` pattern of bash, and what can be completed there. */
interface Place {
  readonly pattern: string;
  readonly value: Value;
}

/**
 * The bash script. It joins the words before the cursor into a path such as "/member/promote", and looks up the
 * completions by that path.
 */
function bash(nodes: readonly CommandNode[], globals: Options): string {
  const values = [
    ...bashValues('*', globals),
    ...nodes.flatMap((node) => bashValues(pathOf(node), node.options)),
  ];
  const next = nodes
    .filter(({ commands }) => commands.length > 0)
    .map((node) => ({ pattern: `${pathOf(node)}:0`, value: words(node.commands.map(({ name }) => name)) }));
  const args = nodes.flatMap((node) =>
    node.args.map((value, index) => ({ pattern: `${pathOf(node)}:${index}`, value })),
  );
  const options = nodes
    .filter((node) => node.options.length > 0)
    .map((node) => `${pathOf(node)}) options+=' ${optionWords(node.options)}' ;;`);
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
      ${nodes.slice(1).map(pathOf).join(' | ')}) path+=/$word ;;
      *) ((arg += 1)) ;;
    esac
  done
  if _tsflannel_takes_value "$path:$prev"; then
    case $path:$prev in
      ${bashArms(values).join('\n      ')}
    esac
  elif [[ $cur == -* ]]; then
    local options='${optionWords(globals)} --help'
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
function zsh(nodes: readonly CommandNode[], globals: Options): string {
  const functions = nodes.map((node) => {
    const hasNext = node.commands.length > 0;
    const specs = [
      ...[...node.options, ...globals].map(zshOption),
      '(- *)--help[show the help]',
      ...node.args.map((value, index) => `${index + 1}:argument:${zshAction(value)}`),
      ...(hasNext ? ['1:command:->command', '*::arguments:->arguments'] : []),
    ];
    const lines = ['  _arguments -C', ...specs.map(quote)].join(' \\\n    ');
    return `${functionName(node.words)}() {\n  local state line\n${lines}${hasNext ? zshNext(node) : ''}\n}`;
  });
  return `#compdef tsflannel
# zsh completion for tsflannel. Put it on the fpath as _tsflannel, or: source <(tsflannel completion zsh)

${functions.join('\n\n')}

if [[ $funcstack[1] == _tsflannel ]]; then _tsflannel "$@"; else compdef _tsflannel tsflannel; fi
`;
}

function zshNext({ words: path, commands }: CommandNode): string {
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
function fish(nodes: readonly CommandNode[], globals: Options): string {
  const valued = [...globals, ...nodes.flatMap(({ options }) => options)].filter(({ hint }) => hint !== null);
  const paths = nodes.slice(1).map((node) => fishQuote(node.words.join(' ')));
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
${globals.map((option) => `complete -c tsflannel ${fishOption(option)}`).join('\n')}
complete -c tsflannel -l help -d 'show the help'
${nodes.flatMap(fishNode).join('\n')}
`;
}

function fishNode({ words: path, commands, args, options }: CommandNode): readonly string[] {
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

function pathOf({ words: path }: CommandNode): string {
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
