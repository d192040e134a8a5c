/**
 * Writes interface names into nftables and iptables rules. Linux allows any byte in a name except "/", ":" and white space,
 * while both tools give some characters a meaning. Every name in a rule goes through this file. Pure.
 */
import { EXIT, TsflannelError, userError } from '../../lib/errors.ts';

/** The longest name that Linux allows, in bytes. */
const NAME_BYTES_MAX = 15;

/** Whether rules can match exactly this interface. */
export function isMatchable(name: string): boolean {
  // nft has no escape for a double quote. U+FFFD stands for bytes that were not UTF-8.
  if (!/^[^\s"\p{Cc}\uFFFD]+$/u.test(name)) return false;
  // The backslash that escapes a final "*" counts towards the length, and makes nft drop all other backslashes.
  if (name.endsWith('*')) return !name.includes('\\') && Buffer.byteLength(name) < NAME_BYTES_MAX;
  return Buffer.byteLength(name) <= NAME_BYTES_MAX;
}

/** The name as an nft string, in which a final "*" would be a wildcard. Throws TsflannelError if it is not matchable. */
export function nftName(name: string): string {
  return `"${matchable(name).replace(/\*$/, '\\*')}"`;
}

/**
 * The name as an argument in iptables-restore's input. A final "+" is a wildcard that has no escape; a second one narrows the
 * match to names that start with the whole name. Throws TsflannelError if the name is not matchable.
 */
export function iptablesName(name: string): string {
  return Buffer.byteLength(matchable(name)) < NAME_BYTES_MAX ? name.replace(/\+$/, '++') : name;
}

function matchable(name: string): string {
  if (isMatchable(name)) return name;
  throw new TsflannelError(
    userError(
      'interface-name-unsupported',
      EXIT.failed,
      `Firewall rules cannot match the interface ${JSON.stringify(name)}: nftables does not support its name.`,
      'Rename the interface with "ip link set OLD name NEW", using letters, digits, "-", "_" and ".".',
    ),
  );
}
