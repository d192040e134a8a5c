/**
 * `ping`: sends one ping a second from this host's subnet and prints the path that it took. The exit code is 0 if a
 * ping was answered, 8 if none was, and 1 if --until-direct got no reply over the direct path.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { PingAnswer } from '../../api/answers.ts';
import { relayedBy } from '../../api/relayed.ts';
import { EXIT } from '../../lib/errors.ts';
import type { CommandSpec } from '../command-tree.ts';
import { integerOption, switchOption } from '../options.ts';
import { named, type Paint } from '../text/format.ts';

const COUNT = integerOption(
  'count',
  [1, 1_000_000],
  'number of pings to send (default 5; 60 with --until-direct)',
);
const SIZE = integerOption(
  'size',
  [16, 65_000],
  'payload size in bytes; pings are never fragmented (default 16)',
);
const UNTIL_DIRECT = switchOption('until-direct', 'stop at the first reply over the direct path');

const COUNT_DEFAULT = 5;
/**
 * The default number of pings with --until-direct. It is high because a return to the direct path needs 10 s of
 * successful probes, and those start only once a minute.
 */
const COUNT_UNTIL_DIRECT = 60;
const INTERVAL_MS = 1_000;

export const ping: CommandSpec = {
  usage: 'ping <target>',
  summary: "ping an address, container or host, and show the path; sends from this host's subnet",
  options: [{ ...COUNT, short: 'c' }, { ...SIZE, short: 's' }, UNTIL_DIRECT],
  examples: [
    'tsflannel ping host-b',
    'tsflannel ping 10.5.42.7 --size 1472    the largest that fits an MTU of 1500',
    'tsflannel ping host-b --until-direct',
  ],
  async run(context, [target = '']) {
    const { flags, output } = context;
    const untilDirect = flags.isOn(UNTIL_DIRECT);
    const count = flags.get(COUNT) ?? (untilDirect ? COUNT_UNTIL_DIRECT : COUNT_DEFAULT);
    const size = flags.get(SIZE) ?? null;
    const answers: PingAnswer[] = [];
    let isDirect = false;
    for (let nextAtMs = performance.now(); answers.length < count && !isDirect; nextAtMs += INTERVAL_MS) {
      await sleep(Math.max(0, nextAtMs - performance.now()));
      const answer = await context.ask('ping', { target, size });
      if (!output.json) output.report({ document: null, text: answerText(answer, answers, output.paint) });
      if (!(await output.delivered())) return EXIT.ok;
      answers.push(answer);
      isDirect = untilDirect && answer.result === 'answered' && answer.path === 'direct';
    }
    const times = answers.flatMap(({ rttMs }) => rttMs ?? []);
    output.report({ document: pingDocument(answers), text: summary(answers.length, times) });
    if (times.length === 0) return EXIT.timeout;
    return untilDirect && !isDirect ? EXIT.failed : EXIT.ok;
  },
};

/**
 * The JSON output: all pings in `pings`, and the last ping's fields at the top level, for scripts that use --count 1.
 */
function pingDocument(answers: readonly PingAnswer[]): object {
  const pings = answers.map((answer, i) => ({ sequence: i + 1, ...answer }));
  return { ...pings.at(-1), pings };
}

function answerText(answer: PingAnswer, earlier: readonly PingAnswer[], paint: Paint): string {
  const { node, path, result, rttMs, mtu } = answer;
  const ip = named(answer);
  const sequence = earlier.length + 1;
  const [now, before] = [answer, earlier.at(-1) ?? answer].map((each) => each.path + relayedBy(each.relay));
  const by = path === 'local' ? 'on this host' : `path ${now}${before === now ? '' : `, was ${before}`}`;
  switch (result) {
    case 'answered':
      return `${ip} on ${node.name}: reply ${sequence} in ${rttMs} ms, ${by}`;
    case 'silent':
      return paint.bad(`${ip} on ${node.name}: no reply ${sequence} within a second, ${by}`);
    case 'unsent':
      return paint.bad(
        `${ip} on ${node.name}: ${sequence} not sent: no route, dropped by this host's firewall, or too large${mtu === null ? '' : ` (mtu ${mtu})`}, ${by}`,
      );
  }
}

function summary(sent: number, times: readonly number[]): string {
  const lost = Math.round((1 - times.length / sent) * 100);
  const counts = `${sent} sent, ${times.length} received, ${lost} % lost`;
  if (times.length === 0) return counts;
  const average = times.reduce((sum, ms) => sum + ms, 0) / times.length;
  const [min, max] = [Math.min(...times), Math.max(...times)];
  return `${counts}, ${min.toFixed(2)}/${average.toFixed(2)}/${max.toFixed(2)} ms min/average/max`;
}
