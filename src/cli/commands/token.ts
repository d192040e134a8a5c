/** `token ...`: creates, lists and revokes the tokens that hosts join with. */

import type { CreatedToken, TokenEntry } from '../../api/answers.ts';
import { parseToken } from '../../cluster/admission/token.ts';
import { tokenId } from '../../cluster/state/token.ts';
import { TOKEN_TTL_MS_MAX, TOKEN_USES_MAX } from '../../config/limits.ts';
import { accepts } from '../../lib/strict-json.ts';
import type { CommandGroup, CommandSpec } from '../command-tree.ts';
import { fromNow, pairs, table } from '../format.ts';
import { durationOption, integerOption, wordOption } from '../options.ts';
import { usageError } from '../usage-errors.ts';

const ROLE = wordOption(
  'role',
  ['voter', 'learner'],
  'highest role that a joining host can get (default learner)',
);
const DAY_MS = 86_400_000;
const TTL = durationOption(
  'ttl',
  `${TOKEN_TTL_MS_MAX / DAY_MS}d`,
  'how long the token is valid (default 24h)',
);
const USES = integerOption(
  'uses',
  [1, TOKEN_USES_MAX],
  'how many hosts may join with this token (default: unlimited)',
);

/** `token create`. The secret of the token is printed here and never again. */
const create: CommandSpec = {
  usage: 'create',
  summary: 'make a token and print the line to join with',
  options: [ROLE, TTL, USES],
  examples: ['tsflannel token create', 'tsflannel token create --role voter --ttl 1h --uses 1'],
  async run(context) {
    const { flags } = context;
    const ttlMs = flags.get(TTL) ?? DAY_MS;
    if (ttlMs === 0) throw usageError('--ttl: a token has to be valid for some time.');
    const params = { role: flags.get(ROLE) ?? 'learner', ttlMs, uses: flags.get(USES) ?? null };
    const created = await context.ask('tokenCreate', params);
    context.output.report({ document: created, text: createdText(created) });
  },
};

function createdText({ id, role, expiresAt, usesLeft, joinCommand }: CreatedToken): string {
  const details = pairs([
    ['token', id],
    ['role', role],
    ['expires', fromNow(expiresAt)],
    ['uses', usesLeft === null ? 'unlimited' : String(usesLeft)],
  ]);
  return `${details}\n\nOn the host that joins run\n\n  ${joinCommand}\n`;
}

const list: CommandSpec = {
  usage: 'list',
  summary: 'list the valid tokens, without their secrets',
  async run(context) {
    context.reportLocal(await context.ask('tokenList', {}), tokenTable);
  },
};

function tokenTable(all: readonly TokenEntry[]): string {
  const rows = all.map(({ id, role, expiresAt, usesLeft }) => [
    id,
    role,
    fromNow(expiresAt),
    usesLeft === null ? 'unlimited' : String(usesLeft),
  ]);
  return table(['ID', 'ROLE', 'EXPIRES', 'USES LEFT'], rows);
}

/** `token revoke`. Also takes a whole token, because that is what the user has at hand after a leak. */
const revoke: CommandSpec = {
  usage: 'revoke <id>',
  summary: 'make a token invalid; hosts that have joined with it stay',
  async run(context, [text = '']) {
    const id = parseToken(text)?.id ?? text;
    // The text is not shown, because it may be a damaged token with most of its secret.
    if (!accepts(tokenId, id))
      throw usageError(
        'The argument is neither a whole token nor a token id (up to 32 letters and digits).',
        '"tsflannel token list" shows the ids.',
      );
    const revoked = await context.ask('tokenRevoke', { id });
    context.output.report({ document: revoked, text: `token ${revoked.id} is revoked` });
  },
};

export const token: CommandGroup = {
  name: 'token',
  summary: 'create, list or revoke tokens for joining',
  commands: [create, list, revoke],
};
