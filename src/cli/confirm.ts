/** Asks before a step that cannot be undone. `--yes` is the answer in a script. */
import { createInterface } from 'node:readline/promises';
import { EXIT, refuse, TsflannelError } from '../errors.ts';
import type { Context } from './context.ts';
import { YES } from './options.ts';

/**
 * Asks the user to confirm. `loss` is a sentence that says what will be lost. Throws TsflannelError (exit 9) when the
 * answer is not yes, and where nobody can be asked.
 */
export async function confirm(context: Context, loss: string): Promise<void> {
  if (context.given.isOn(YES)) return;
  const { stdin } = context.terminal;
  if (!isAtTerminal(context)) throw unsafe('needs-yes', loss, 'Add --yes to do it all the same.');
  context.output.remark(`${loss}\nType "yes" to continue:`);
  const lines = createInterface({ input: stdin });
  const { value: answer } = await lines[Symbol.asyncIterator]().next();
  lines.close();
  if (answer !== 'yes') throw unsafe('not-confirmed', loss, 'Nothing was changed.');
}

/** Asks for confirmation at a terminal only. Scripts continue, as they did before the question was added. */
export async function confirmAtTerminal(context: Context, loss: string): Promise<void> {
  if (isAtTerminal(context)) await confirm(context, loss);
}

function isAtTerminal({ terminal }: Context): boolean {
  return terminal.stdin.isTTY === true && terminal.stderr.isTTY === true;
}

function unsafe(code: string, loss: string, fix: string): TsflannelError {
  return new TsflannelError(refuse(code, EXIT.unsafe, loss, fix));
}
