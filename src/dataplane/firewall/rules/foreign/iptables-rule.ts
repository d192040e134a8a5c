/** Parses a rule in the output of iptables-save. Pure. */
import {
  type Action,
  type Condition,
  dnatTo,
  type Field,
  type ForeignRule,
  UNKNOWN,
} from './foreign-rule.ts';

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

/** Targets after which the packet continues to the next rule. */
const EXTENSIONS =
  /^(LOG|NFLOG|ULOG|MARK|CONNMARK|TCPMSS|TRACE|CT|NOTRACK|TTL|HL|DSCP|TOS|CLASSIFY|SET|AUDIT|SECMARK|CONNSECMARK|CHECKSUM|TEE|RATEEST|LED)$/;

export function parseIptablesRule(text: string): ForeignRule {
  const conditions: Condition[] = [];
  let module = '';
  for (const [, not, option = '', words = ''] of text.matchAll(OPTION)) {
    const argument = words.trim();
    if (option === '-g') return { conditions, action: { kind: 'goto', chain: argument }, text };
    if (option === '-j') {
      const [, destination] = /.* --to-destination (\S+)/y.exec(text) ?? [];
      return { conditions, action: targetAction(argument, destination), text };
    }
    // Other modules test nothing by themselves: their options, which follow, decide.
    if (option === '-m' && (argument === 'rpfilter' || argument === 'socket')) conditions.push(UNKNOWN);
    if (option === '-m') module = argument;
    else if (option !== '-A' && option !== '--comment')
      conditions.push(parseCondition(module, option, argument, not !== undefined));
  }
  return { conditions, action: { kind: 'continue' }, text };
}

export function targetAction(target: string, destination = ''): Action {
  if (target === 'ACCEPT') return { kind: 'accept' };
  if (target === 'RETURN') return { kind: 'return' };
  if (target === 'DROP' || target === 'REJECT') return { kind: 'drop' };
  if (target === 'DNAT' || target === 'REDIRECT') return dnatTo(destination);
  if (target === 'MASQUERADE' || target === 'SNAT') return { kind: 'snat', isMasquerade: target !== 'SNAT' };
  return EXTENSIONS.test(target) ? { kind: 'continue' } : { kind: 'jump', chain: target };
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
