/** Parses a rule in the output of iptables-save. Pure. */
import { type Condition, type Field, type ForeignRule, targetAction, UNKNOWN } from './foreign-rule.ts';
import { parseNftRule } from './nft-rule.ts';

/** An option with its `!` and its arguments. Only a comment may begin with a dash and have no quotes. */
const OPTION = /(! )?(-\S+)((?: (?:"(?:[^"\\]|\\.)*"|[^-!\s]\S*|(?<=--comment )\S+))*)/g;

const FIELDS: Readonly<Record<string, Field>> = {
  '-p': 'protocol',
  '-i': 'in',
  '-o': 'out',
  '-s': 'src',
  '--src-range': 'src',
  '-d': 'dst',
  '--dst-range': 'dst',
  '--ctorigdst': 'originalDst',
  '--src-type': 'srcType',
  '--dst-type': 'dstType',
  '--sport': 'sourcePort',
  '--sports': 'sourcePort',
  '--dport': 'port',
  '--dports': 'port',
  '--icmp-type': 'icmpType',
  '--icmpv6-type': 'icmpType',
  '--state': 'state',
  '--ctstate': 'state',
  '--mark': 'mark',
  '--mac-source': 'sender',
  '--physdev-in': 'sender',
  '--src-group': 'sender',
};

/** The part of a native rule that native-rule.ts has left in nft's spelling, and the target after it. */
const NATIVE_PART = /^([^"]*) -m nft --nft ("(?:[^"\\]|\\.)*")(.*)$/;

/** Parses a line into one rule. A native rule with several branches gets an unknown condition. */
export function parseIptablesRule(text: string): ForeignRule {
  const [first, second] = parseIptablesBranches(text);
  return first !== undefined && second === undefined ? first : parseOptions(text);
}

/** Returns one rule, or several for a native rule with an inline verdict map or set of concatenations. */
export function parseIptablesBranches(text: string): readonly ForeignRule[] {
  const [, options, native, target] = (isNativeRule(text) && NATIVE_PART.exec(text)) || [];
  if (native === undefined) return [parseOptions(text)];

  const outer = parseOptions(`${options}${target}`);
  return parseNftRule(native.slice(1, -1).replace(/\\(.)/g, '$1')).map(({ conditions, action }) => ({
    // Leave out conditions on the address family, because an iptables table has only one.
    conditions: [...outer.conditions, ...conditions.filter(({ field }) => field !== 'family')],
    action: action.kind === 'continue' ? outer.action : action,
    text,
  }));
}

/** Whether a rule has a part that iptables cannot write. */
export function isNativeRule(text: string): boolean {
  return text.includes(' -m nft ') || text.endsWith('-j (nft)');
}

function parseOptions(text: string): ForeignRule {
  const conditions: Condition[] = [];
  let module = '';
  for (const [, not, option = '', words = ''] of text.matchAll(OPTION)) {
    const argument = words.trim();
    if (option === '-g') return { conditions, action: { kind: 'goto', chain: argument }, text };
    if (option === '-j') {
      const [, destination] = /.* --to-destination (\S+)/y.exec(text) ?? [];
      return { conditions, action: targetAction(argument, destination), text };
    }
    // `rpfilter` and `socket` are conditions even without options. Other modules test only what their options say.
    if (option === '-m' && (argument === 'rpfilter' || argument === 'socket')) conditions.push(UNKNOWN);
    if (option === '-m') module = argument;
    else if (option !== '-A' && option !== '--comment')
      conditions.push(parseCondition(module, option, argument, not !== undefined));
  }
  return { conditions, action: { kind: 'continue' }, text };
}

function parseCondition(module: string, option: string, argument: string, isNegated: boolean): Condition {
  if (option === '--match-set')
    return { field: / \S*dst/.test(argument) ? 'dst' : 'src', values: null, isNegated };
  const field = module === 'connmark' ? 'connectionMark' : (FIELDS[option] ?? 'unknown');
  return { field, values: inNftSpelling(field, argument).split(','), isNegated };
}

function inNftSpelling(field: Field, argument: string): string {
  if (field === 'in' || field === 'out') return argument.replace(/\+$/, '*');
  if (field === 'port' || field === 'sourcePort') return argument.replaceAll(':', '-');
  if (field !== 'icmpType') return argument.toLowerCase();
  return argument.replace(/^(8|128)(\/0)?$/, 'echo-request').replace(/^(0|129)(\/0)?$/, 'echo-reply');
}
