/**
 * Knows which names of ours the public DNS has as well: `web.app` may be a container on the host `app` and somebody's
 * web site. Asks the resolver of the container that wants to know, and remembers the answer for a minute.
 */
import { Resolver } from 'node:dns/promises';
import { type Ip, ipFamily } from '../net/ip.ts';

const TIMEOUT_MS = 1_000;
const TTL_MS = 60_000;
/** The most names to cache. Only names of containers are asked for, so this is more than a cluster has. */
const NAMES_MAX = 65_536;

interface Known {
  readonly answer: Promise<boolean>;
  isPublic: boolean | 'asked';
  readonly untilMs: number;
}

export class PublicNames {
  readonly #known = new Map<string, Known>();

  /** Whether the public DNS has the name: `asked` while the answer is pending, undefined if none is cached. */
  get(name: string): boolean | 'asked' | undefined {
    const known = this.#known.get(name);
    return known !== undefined && known.untilMs > performance.now() ? known.isPublic : undefined;
  }

  /** Asks the resolver whether the public DNS has the name. No answer counts as no. */
  ask(name: string, resolver: Ip): Promise<boolean> {
    const known = this.#known.get(name);
    if (known?.isPublic === 'asked') return known.answer;
    if (this.#known.size >= NAMES_MAX) this.#known.clear();
    const answer = isPublic(name, resolver);
    const entry: Known = { answer, isPublic: 'asked', untilMs: performance.now() + TTL_MS };
    this.#known.set(name, entry);
    void answer.then((yes) => {
      entry.isPublic = yes;
    });
    return answer;
  }
}

async function isPublic(name: string, resolver: Ip): Promise<boolean> {
  const dns = new Resolver({ timeout: TIMEOUT_MS, tries: 1 });
  dns.setServers([ipFamily(resolver) === 4 ? resolver : `[${resolver}]`]);
  return await dns.resolve(name, 'A').then(
    () => true,
    // ENODATA means that the name exists, with records of other types.
    (error: unknown) => error instanceof Error && 'code' in error && error.code === 'ENODATA',
  );
}
