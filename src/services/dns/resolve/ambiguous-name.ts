/** Rejects a name in a command's arguments if it matches containers in several networks or Compose projects. */
import { EXIT, shortList, TsflannelError } from '../../../lib/errors.ts';
import { NETWORK_NAME } from '../../../runtime/names.ts';

interface Owner {
  /** The named network; null on the shared network. */
  readonly network?: string | null | undefined;
  /** The Compose project; null for none, and undefined if that is unknown. */
  readonly project?: string | null | undefined;
}

/** Throws TsflannelError (exit 2) unless the targets of a name are on one network and in one project. */
export function requireOneOwner(name: string, owners: readonly Owner[]): void {
  const fail = (text: string, choices: ReadonlySet<string>, fix: string): never => {
    const list = shortList([...choices].sort(), 5);
    throw TsflannelError.of('name-ambiguous', EXIT.usage, `${text} are named ${name}: ${list}.`, fix);
  };
  const networks = new Set(owners.map(({ network }) => network ?? NETWORK_NAME));
  const projects = new Set(
    owners.flatMap(({ project }) => (project === undefined ? [] : (project ?? 'no project'))),
  );
  const example = `${name.replace(/\..*/, '')}.${owners.find(({ network }) => network)?.network}`;
  if (networks.size > 1)
    fail(
      'Containers on several networks',
      networks,
      `Add the network, as in "${example}", or use an address from "tsflannel names ${name}".`,
    );
  if (projects.size > 1)
    fail(
      'Containers in several Compose projects',
      projects,
      `Use the full container name; "tsflannel names ${name}" lists them.`,
    );
}
