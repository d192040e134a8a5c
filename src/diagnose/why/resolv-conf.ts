/** A container's /etc/resolv.conf, as its C library reads it. Pure. */
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { parseResolverSettings } from '../../runtime/containers/resolver-settings.ts';

export interface ResolvConf {
  readonly nameservers: readonly Ip[];
  /** Set if a server is on a line that only some libraries accept. */
  readonly isIrregular: boolean;
  /** The search domains; only valid ones, so that they are safe to print. */
  readonly searchDomains: readonly string[];
  /** A name with fewer dots is looked up in the search domains first. */
  readonly ndots: number;
  /** Whether the option use-vc sends all queries over TCP. */
  readonly usesTcp: boolean;
  /** Whether Docker has noted that its DNS server has no upstream resolver for this container. */
  readonly lacksUpstream: boolean;
}

/**
 * Matches the nameserver lines that glibc accepts. glibc ignores a line that is indented, or has a carriage return or a
 * comment directly after the address.
 */
const REGULAR_SERVER: RegExp = /(?<=^|\n)nameserver[ \t]+([^ \t\n%]+)/g;
const TCP_OPTION: RegExp = /^options(?=[ \t])[^#;\r\n]*[ \t]use-vc(?!\S)/m;
const NO_UPSTREAM: RegExp = /^# NO EXTERNAL NAMESERVERS DEFINED$/m;
const DEFAULT_NDOTS = 1;

export function parseResolvConf(text: string): ResolvConf {
  const { resolvers, searchDomains, ndots } = parseResolverSettings(text, '');
  const regular = new Set([...text.matchAll(REGULAR_SERVER)].map(([, address = '']) => parseIp(address)));
  return {
    nameservers: resolvers,
    isIrregular: resolvers.some((server) => !regular.has(server)),
    searchDomains,
    usesTcp: TCP_OPTION.test(text),
    lacksUpstream: NO_UPSTREAM.test(text),
    ndots: ndots === null ? DEFAULT_NDOTS : Number(ndots.option.slice('ndots:'.length)),
  };
}

/** The search domains that are tried before the bare name. */
export function domainsTriedFirst({ searchDomains, ndots }: ResolvConf, name: string): readonly string[] {
  const dots = name.split('.').length - 1;
  return dots < ndots ? searchDomains : [];
}
