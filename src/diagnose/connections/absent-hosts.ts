/** The conclusions about containers whose host is not responding. Pure. */
import type { ApplicationHost, Connection } from '../../api/applications.ts';
import { isFailing, lacksReplica } from '../../api/connections.ts';
import { cause } from '../../api/problems/conclusions.ts';
import type { Conclusion } from '../../api/why.ts';

/**
 * The conclusion that something is on a host that is not responding. `subject` begins the sentence, as in
 * `db is on`.
 */
export function onAbsentHost(subject: string, host: ApplicationHost): Conclusion {
  return cause('peer-silent', `${subject} ${host.name}, which is ${absenceOf(host)}.`, fixFor(host));
}

export function hostAbsence(host: ApplicationHost): Conclusion {
  return cause('peer-silent', `${host.name} is ${absenceOf(host)}.`, fixFor(host));
}

function absenceOf({ drained }: ApplicationHost): string {
  return drained ? 'in maintenance and not responding' : 'not responding';
}

function fixFor({ name }: ApplicationHost): string {
  return `Check that ${name} and its agent are running.`;
}

/** Marks a connection with its unavailable host. If it has failed, the host's absence becomes its cause. */
export function withAbsentHost(connection: Connection, host: ApplicationHost): Connection {
  const { id, name } = host;
  const marked = { ...connection, unavailableHost: { id, name } };
  const isLost = isFailing(connection) || (lacksReplica(connection) && connection.outcome === 'no-reply');
  return isLost ? { ...marked, cause: hostAbsence(host) } : marked;
}
