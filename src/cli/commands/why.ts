/** `why`: finds out why an address can or cannot be reached, and prints one conclusion and what was observed. */
import type { WhyAnswer } from '../../api/answers.ts';
import { type PathStatus, tunnelStatus } from '../../api/status.ts';
import type {
  Evaluation,
  HostView,
  Owner,
  PacketTrace,
  PathsToPeer,
  WhyObservations,
} from '../../api/why.ts';
import { ambiguousName } from '../../dataplane/dns/ambiguous-name.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import type { CommandSpec } from '../command-tree.ts';
import type { Context } from '../context.ts';
import { named, orDash, type Paint, pairs, wrap } from '../format.ts';
import type { OptionSpec } from '../options.ts';
import { usageError } from '../usage-errors.ts';

const FROM: OptionSpec<Ip> = {
  name: 'from',
  hint: 'IP',
  help: 'address of the container on this host that sends (default: any)',
  expected: 'an IP address',
  parse: parseIp,
};

export const why: CommandSpec = {
  usage: 'why <ip>',
  summary: 'explain why an address can or cannot be reached from this host',
  options: [FROM],
  examples: [
    'tsflannel why 10.5.42.7',
    'tsflannel why web                           a container by its name',
    'tsflannel why 10.5.42.7 --from 10.5.23.2    from that container',
  ],
  async run(context, [text = '']) {
    const ip = parseIp(text) ?? (await addressOf(context, text));
    if (ip === undefined)
      throw usageError(
        `${JSON.stringify(text)} is not an IP address.`,
        'Give one, such as "tsflannel why 10.5.42.7".',
      );
    const answer = await context.ask('why', { ip, from: context.flags.get(FROM) ?? null });
    context.output.report({ document: answer, text: whyText(answer, context.output.paint) });
    return answer.conclusion.kind === 'works' ? EXIT.ok : EXIT.failed;
  },
};

/** The address of the container or host with this DNS name; undefined if there is none. */
async function addressOf(context: Context, name: string): Promise<Ip | undefined> {
  // A failed lookup counts as "no such name", so the user is told that the argument is not an IP address.
  const entries = await context.ask('names', { name }).catch(() => []);
  const projects = new Set(entries.map(({ project }) => project ?? null));
  if (projects.size > 1) throw new TsflannelError(ambiguousName(name, [...projects]));
  return parseIp(entries[0]?.addresses[0] ?? '');
}

function whyText({ facts, conclusion, name = null }: WhyAnswer, paint: Paint): string {
  const { kind, text, fix } = conclusion;
  const [label, painted] = {
    works: ['works:', paint.good] as const,
    cause: ['cause:', paint.bad] as const,
    unknown: ['not known:', paint.warn] as const,
  }[kind];
  const sentence = wrap(`${label} ${text}`).slice(label.length);
  const advice = fix === '' ? [] : [wrap(fix)];
  return [`${painted(label)}${sentence}`, ...advice, '', pairs(rows(facts, name))].join('\n');
}

type Row = readonly [name: string, value: string];

/** The observations in the order in which a packet meets them: this host first, then the other one. */
function rows(
  { ip, from, host, owner, path, here, there, ping }: WhyObservations,
  name: string | null,
): readonly Row[] {
  const rows: Row[] = [
    ['address', `${named({ ip, name })}, ${ownerText(owner)}`],
    ['from', from === null ? `any container of ${host}` : `${from} of ${host}`],
  ];
  if (path !== null) rows.push(['path', pathText(path)]);
  if (here !== null && owner.kind === 'peer') rows.push(...viewRows(host, here, 'to it', 'from it'));
  if (here !== null && owner.kind === 'own') rows.push(presenceRow(host, here));
  if (ping !== null) {
    const time = orDash(ping.rttMs?.toFixed(2) ?? null);
    rows.push(['ping', ping.answered ? `answered in ${time} ms` : 'no answer']);
  }
  if (there?.kind === 'view') {
    const { view } = there;
    rows.push(presenceRow(view.host, view), ...viewRows(view.host, view, 'back', 'to it'));
  } else if (there !== null) rows.push(['other host', NO_VIEW[there.kind]]);
  return rows;
}

/** For each kind of answer, the text that explains why the other host's observations are missing. */
const NO_VIEW = {
  silent: 'its agent does not answer',
  apart: 'not asked: neither host is a voter, and no voter passed the question on',
  old: 'its agent is too old to be asked',
  busy: 'its agent has been asked too often',
} as const;

function ownerText(owner: Owner): string {
  switch (owner.kind) {
    case 'outside':
      return `outside of ${owner.networks.join(', ')}`;
    case 'none':
      return owner.reservedFor === null ? 'not leased' : `not leased, reserved for ${owner.reservedFor}`;
    case 'own':
      return `in ${owner.subnet} of this host, ${owner.state}`;
    case 'peer':
      return `in ${owner.subnet} of ${owner.name} (${orDash(owner.publicIp)}), ${owner.state}${owner.reserved ? ', reserved' : ''}`;
  }
}

function pathText({ path, reason, direct, ...tunnels }: PathsToPeer): string {
  const tunnel = tunnelStatus(tunnels);
  return `${path}${reason === null ? '' : ` (${reason})`}; direct ${proofText(direct)}; ${tunnel.protocol} ${proofText(tunnel.path)}`;
}

function proofText(path: PathStatus | null): string {
  if (path === null) return 'not known';
  const proof = [
    path.rttMs === null ? null : `${path.rttMs} ms`,
    path.loss === null ? null : `${Math.round(path.loss * 100)} % lost`,
    path.mtu === null ? null : `mtu ${path.mtu}`,
    path.reason,
  ].filter((part) => part !== null);
  return `${path.state}${proof.length === 0 ? '' : ` (${proof.join(', ')})`}`;
}

function viewRows(host: string, view: HostView, out: string, back: string): readonly Row[] {
  const { uplink, forwarding, rpFilter, tunnel } = view;
  const settings = [
    uplink === null ? 'no interface' : `${uplink.name} ${uplink.up ? 'up' : 'down'}, mtu ${uplink.mtu}`,
    `forwarding ${forwarding === null ? 'not known' : forwarding ? 'on' : 'off'}`,
    ...(rpFilter === null ? [] : [`rp_filter ${rpFilter}`]),
  ];
  return [
    [host, settings.join(', ')],
    [`  ${out}`, traceText(view, view.out)],
    [`  ${back}`, traceText(view, view.in)],
    ...(tunnel === null ? [] : [['  tunnel', evaluationText(tunnel)] as const]),
  ];
}

function presenceRow(host: string, { bridge, presence }: HostView): Row {
  const where =
    bridge === null
      ? 'no bridge has the lease'
      : `${bridge.name} ${bridge.up ? 'up' : 'down'}, mtu ${bridge.mtu}`;
  const what = {
    answers: 'the address answers its host',
    present: 'the address exists but does not answer',
    absent: 'no container has the address',
    host: 'the address belongs to the host itself',
    unknown: 'not known whether a container has the address',
  }[presence];
  return [`at ${host}`, `${where}; ${what}`];
}

function traceText({ bridge }: HostView, trace: PacketTrace): string {
  const { iface, route, refused, neighbour, neighbourMac, behind, ruling } = trace;
  if (iface === null) return 'no interface for it to come in by';
  if (route === null) return `in by ${iface}, refused by the kernel (${orDash(refused)})`;
  const { dst, type, gateway, mtu } = route;
  const routeText = [
    `${type === 'unicast' ? '' : `${type} `}${dst}`,
    ...(gateway === null ? [] : [`via ${gateway}`]),
    ...(route.iface === null ? [] : [`dev ${route.iface}`]),
    ...(mtu === null ? [] : [`mtu ${mtu}`]),
  ].join(' ');
  const next = [
    ...(neighbour === null ? [] : [`, neighbour ${neighbour}`]),
    ...(neighbour === null || neighbourMac === null ? [] : [` ${neighbourMac}`]),
    ...(neighbour === null || behind === null ? [] : [` behind ${behind}`]),
  ].join('');
  return `in by ${iface}, ${routeText}${routeOwnerText(route, bridge?.name ?? null)}${next}, firewall ${evaluationText(ruling)}`;
}

/** A suffix that says whether a route is ours; empty for the routes that every host has to itself and to its bridge. */
function routeOwnerText(
  { ours, iface, type }: NonNullable<PacketTrace['route']>,
  bridge: string | null,
): string {
  if (ours) return ' (ours)';
  return type === 'local' || iface === bridge ? '' : ' (not ours)';
}

function evaluationText({ verdict, rule }: Evaluation): string {
  switch (verdict) {
    case 'pass':
      return 'lets it through';
    case 'drop':
      return `drops it: ${orDash(rule)}`;
    case 'unsure':
      return `may drop it: ${orDash(rule)}`;
    case 'unknown':
      return 'not known';
  }
}
