/** Waits for a conclusion of `tsflannel why`, which lags behind a change of a container. */

import { becomes } from '../eventually.ts';
import type { Agent } from '../lab/agent.ts';

/** Waits until the conclusion for the arguments in `line`, written as `CODE: TEXT`, is the string or matches the pattern. */
export async function whySays(agent: Agent, line: string, expected: string | RegExp): Promise<void> {
  const read = async (): Promise<string> => {
    const { stdout } = await agent.cli(['why', ...line.split(' '), '--json']);
    const { conclusion } = JSON.parse(stdout);
    return conclusion === undefined ? stdout : `${conclusion.code}: ${conclusion.text}`;
  };
  await becomes(`why ${line} on ${agent.host.name}`, read, expected);
}
