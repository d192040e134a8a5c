/**
 * A search domain in which the upstream resolver does not return NXDOMAIN for a short name, as `status` and `why`
 * describe it.
 */
import { DOMAIN } from '../../config/domain.ts';

export const SEARCH_FAULT_CAUSES = ['empty', 'failing', 'unreachable'] as const;

export interface SearchFault {
  readonly domain: string;
  /** How the lookup fails. `failing`: an error such as SERVFAIL, or no response. `unreachable`: an ICMP error. */
  readonly cause: (typeof SEARCH_FAULT_CAUSES)[number];
}

export function searchFaultText({ domain, cause }: SearchFault): string {
  const first = `Containers on docker0 look up short names in the search domain ${domain} first`;
  switch (cause) {
    case 'empty':
      return `${first}, where unknown names get NOERROR without records. Programs with musl, as in Alpine images, then give up.`;
    case 'failing':
      return `${first}, for which their upstream resolver fails or does not respond. Programs with musl, as in Alpine images, then give up, and those with glibc can take ten seconds.`;
    case 'unreachable':
      return `${first}, but their upstream resolver is unreachable. Programs with glibc or musl then give up.`;
  }
}

/** The advice for a search fault. `containers` is one container's name, or a phrase that refers to several. */
export function searchFaultFix(containers: string): string {
  return `Recreate ${containers} with --dns-search=. (dns_search: . in Compose), or use names that end in .${DOMAIN}.`;
}
