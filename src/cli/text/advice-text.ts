/** Lays out advice for a terminal, so that a command to paste stands on a line of its own, without quotes. Pure. */
import type { UserError } from '../../lib/errors.ts';
import { wrap } from './wrap.ts';

const PROGRAMS =
  'tsflannel|systemctl|journalctl|docker|podman|kubectl|ufw|firewall-cmd|nft|ip6?tables[\\w-]*|nmcli|ip|sysctl|' +
  'modprobe|ethtool|chown|chmod|df';
const COMMAND = `"(?:${PROGRAMS}) [^"\\n]+"`;
/**
 * Matches consecutive commands, an optional host after them ("here", "on db-1"), and the punctuation that a line break
 * replaces.
 */
const SEQUENCE = new RegExp(
  `(${COMMAND}(?:,?(?: and)?(?: then)? ${COMMAND})*)( here| there| on (?:a )?[\\w.-]*\\w(?=[.,;](?: |$)))?[.,]?`,
  'g',
);
const INVITATION = /(?:\b[Rr]un|\bwith|:) $/;
/**
 * Matches the text after a command if that text may move to the line below the command. A condition or a host name may
 * not move, because the user would read it only after running the command.
 */
const SEQUEL = /^(?:$|;| [A-Z"]| (?:and|then|or|which|so) )/;
/** Matches a sentence that gives a command's purpose after it. */
const PURPOSE_LAST = new RegExp(`\\bRun (${COMMAND}) to ([\\w ]+)\\.(?= |$)`, 'g');
/** Matches the commands that discard data, and so must be read with the conditions in their sentence. */
const DESTRUCTIVE =
  /--force-new-cluster|--purge|tsflannel (?:snapshot restore|leave|(?:member|lease) (?:rm|prune))/;
/** Matches the commands of which advice quotes only the start. */
const INCOMPLETE =
  /"(?:docker|podman) run |"(?:(?:docker|podman) stop|kubectl \w+|ip \w+ (?:add|delete)|tsflannel (?:member \w+mote|config set))"/;

/**
 * Wraps advice, indented by `indent` columns, and puts its commands on lines of their own. Once one command has to stay
 * in its sentence, all later ones stay too, because a reader would mistake a command on its own line for the first
 * step.
 */
export function adviceText(fix: string, indent = 0): string {
  const advice = fix.replace(PURPOSE_LAST, 'To $2, run $1.');
  const lines: string[] = [];
  let position = 0;

  for (const { 0: whole, 1: quoted = '', 2: host = '', index } of advice.matchAll(SEQUENCE)) {
    const before = asSentence(advice.slice(position, index));
    const end = index + whole.length;
    const standsAlone = INVITATION.test(before) && SEQUEL.test(advice.slice(end));
    if (!standsAlone || DESTRUCTIVE.test(quoted) || INCOMPLETE.test(quoted)) break;

    const commands = quoted.split('"').filter((_, place) => place % 2 === 1);
    lines.push(wrap(`${before.replace(/:? $/, '')}${host}:`, indent));
    lines.push(...commands.map((command) => `  ${command}`));
    position = end;
  }

  const rest = wrap(asSentence(advice.slice(position)), indent);
  return (rest === '' ? lines : [...lines, rest]).join(`\n${' '.repeat(indent)}`);
}

/** Turns a clause that followed a command after a semicolon into a sentence of its own. */
function asSentence(text: string): string {
  return text.replace(/^; (.)/, (_, first: string) => first.toUpperCase());
}

/**
 * The text of an error, in two lines for logs and scripts. Only the error for a missing agent is laid out as advice,
 * because `status` prints it in place of the host's status.
 */
export function errorText({ code, text, fix }: UserError): string {
  return `tsflannel: ${text}\n${code === 'agent-not-running' ? adviceText(fix) : fix}`;
}
