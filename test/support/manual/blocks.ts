/**
 * Finds the commands in the text of a page. The manual prints them as in docs/getting-started.md: a line that ends
 * with "on host-a:", a block that is labelled `sh host-a`, and the last command's output in a `text` block below it.
 */

export interface Command {
  /** The machine on which it is typed, such as `host-a`. */
  readonly host: string;
  readonly line: string;
  /** The lines of output that the page shows below it. */
  readonly shown: readonly string[];
}

export interface Block {
  /** The first word after the opening fence, such as `sh`. */
  readonly language: string;
  /** The machines that the rest of that line names. */
  readonly hosts: readonly string[];
  /** The text between the previous block and this one, trimmed. */
  readonly lead: string;
  readonly code: string;
}

/** The machines of the manual's examples. Other labels, such as `check`, only let a test find its block. */
const MACHINE = /^(host-\w+|laptop|server|home|vps|nas|client|gateway)$/;

/** A command goes on after a backslash or an operator, and on a line that is indented or closes a compound command. */
const COMMAND = /^[^\s#].*(?:(?:(?<=[\\|&])\n|\n(?=[ )}]|(?:done|else|fi|esac)\b)).*)*/gm;
const PROMPTED_COMMAND = /^([\w-]+)[$#] ((?:.*\\\n)*.*)((?:\n+(?![\w-]+[$#] ).+)*)/gm;

export function blocksIn(text: string): readonly Block[] {
  return [...text.matchAll(/(.*?)^```(\w*)([^\n]*)\n(.*?)^```$/gmsy)].map(
    ([, lead = '', language = '', labels = '', code = '']) => ({
      language,
      hosts: labels.split(' ').filter((label) => MACHINE.test(label)),
      lead: lead.trim(),
      code,
    }),
  );
}

/** Groups the blocks into procedures. Within one, nothing stands between two blocks but a line such as "On host-b:". */
export function proceduresIn(text: string): readonly (readonly Block[])[] {
  const procedures: Block[][] = [];
  for (const block of blocksIn(text)) {
    const current = procedures.at(-1);
    const isNextStep = block.hosts.length > 0 && /^On [^\n.]+:$/.test(block.lead);
    if (current !== undefined && (isNextStep || isOutput(block))) current.push(block);
    else procedures.push([block]);
  }
  return procedures;
}

/** Whether the block shows what the block directly above it prints. */
export function isOutput({ language, lead }: Block): boolean {
  return language === 'text' && lead === '';
}

/** The commands of these consecutive blocks. A block for several hosts yields its commands once for each. */
export function commandsIn(blocks: readonly Block[]): readonly Command[] {
  return blocks.flatMap(({ language, hosts, code }, index) => {
    if (language === 'console') return promptedCommands(code);

    const next = blocks[index + 1];
    const shown = next !== undefined && isOutput(next) ? next.code.trimEnd().split('\n') : [];
    const lines = code.match(COMMAND) ?? [];
    return hosts.flatMap((host) =>
      lines.map((line, place) => ({ host, line, shown: place === lines.length - 1 ? shown : [] })),
    );
  });
}

/** The commands that follow a prompt such as `host-a#`, which only the README may use. */
function promptedCommands(code: string): readonly Command[] {
  return [...code.matchAll(PROMPTED_COMMAND)].map(([, host = '', line = '', output = '']) => ({
    host,
    line,
    shown: output.split('\n').slice(1),
  }));
}
