/** The conclusions of `why` and `connections` that follow from the state of a container. Pure. */

import { duration } from '../../lib/text/duration.ts';
import type { Container } from '../applications.ts';
import type { Conclusion, ReplyFault } from '../why.ts';
import type { CauseCode } from './cause-codes.ts';
import { cause, unknown } from './conclusions.ts';
import { commandWord } from './definition.ts';

/**
 * How long after its last exit a container with repeated restarts still counts as being in a crash loop. Docker waits
 * up to a minute before a restart.
 */
const SETTLED_MS = 90_000;

/** What is wrong with a container; null if nothing is, or if its state is not known. */
export function containerFault(container: Container): Conclusion | null {
  const { name, node, state, health, exitCode, endedAt, restarts, outOfMemory } = container;
  const fault = (code: CauseCode, what: string, command = 'logs'): Conclusion =>
    cause(
      code,
      `${name} on ${node.name} ${what}.`,
      `Run "docker ${command} ${commandWord(name, 'CONTAINER')}" on ${node.name}.`,
    );
  const agoMs = endedAt === undefined ? Number.POSITIVE_INFINITY : Date.now() - Date.parse(endedAt);
  const ago = Number.isFinite(agoMs) ? `${exitCode === null ? '' : ','} ${duration(agoMs)} ago` : '';
  const exit = exitCode === null ? 'stopped' : `exited with code ${exitCode}`;
  const end = `${outOfMemory ? `ran out of memory and ${exit}` : exit}${ago}`;
  if (container.stale) return null;
  if (container.removed)
    return { ...fault('container-removed', `${end}, and was removed`), fix: 'Create it again.' };
  if (state === 'stopped' && container.startError) return failedStart(container);
  if (state === 'paused') return fault('container-paused', 'is paused', 'unpause');
  if (state === 'restarting' || (exitCode === null && (restarts ?? 0) > 1 && agoMs < SETTLED_MS))
    return fault('container-restarting', `is in a crash loop, and last ${end}`);
  if (state === 'stopped') return fault('container-stopped', exitCode === null ? 'is not running' : end);
  return health === 'unhealthy' ? fault('container-unhealthy', 'fails its health check') : null;
}

/** The conclusion for a container that could not start. It has no log, and its exit code may be from an earlier run. */
function failedStart({ name, node, startError }: Container): Conclusion {
  return cause(
    'container-stopped',
    `${name} on ${node.name} could not start. Its runtime reports: ${startError}`,
    `Correct that, then recreate the container or run "docker start ${commandWord(name, 'CONTAINER')}" on ${node.name}.`,
  );
}

export function detachedContainer(container: Container, ip: string): Conclusion {
  return cause(
    'container-detached',
    `${container.name} on ${container.node.name} is running with the address ${ip}, but is not reachable on its bridge. Its interface is detached or down, or has lost the address.`,
    reattachment(container),
  );
}

export function unresponsiveContainer(container: Container, ip: string): Conclusion {
  return unknown(
    `${container.name} on ${container.node.name} is running with the address ${ip}, but does not reply to its own host. Its firewall may drop the packets, or its interface may be detached from the bridge.`,
    `Check the firewall inside the container first. ${reattachment(container)}`,
  );
}

/** The conclusion for a sidecar that listens on the port, but in the network namespace that `owner` had before a restart. */
export function strandedServer(sidecar: string, { name: owner, node }: Container, port: number): Conclusion {
  return cause(
    'container-detached',
    `${sidecar} on ${node.name} listens on TCP port ${port}, but has no network. It uses that of ${owner} (network_mode), and has stayed in the namespace that ${owner} had before a restart.`,
    `Run "docker restart ${commandWord(sidecar, 'CONTAINER')}" on ${node.name}.`,
  );
}

/** The conclusion for a container on `host` that does not reply to the host `client`. */
export function replyConclusion(
  { container, kind, through }: ReplyFault,
  host: string,
  client: string,
): Conclusion {
  const subject = `${container} on ${host}`;
  if (kind === 'custom')
    return unknown(
      `${subject} does not reply to ${client}. It has routing of its own, as for a VPN, so its host cannot tell where its replies go.`,
      `Check the routes and the firewall inside the container: its replies to the container network must go to ${host}.`,
    );
  if (kind === 'lost')
    return cause(
      'no-route-there',
      `${subject} has lost its route for replies to ${client}, as by a command inside the container.`,
      `Unless that is intended, run "docker restart ${commandWord(container, 'CONTAINER')}" on ${host}, and then restart any container that uses its network.`,
    );
  const obstacle = {
    elsewhere: `Its replies follow that route, which does not lead to ${client}.`,
    'strict-host': `So the strict reverse path filter (rp_filter) of ${host} drops its replies.`,
    'strict-container': 'So its own strict reverse path filter (rp_filter) drops the packets of other hosts.',
  }[kind];
  return cause(
    kind === 'elsewhere' ? 'no-route-there' : 'reverse-path',
    `${subject} has its default route on ${through}. ${obstacle}`,
    'Put it and its clients on a named network ("tsflannel network create NAME"), which works beside other networks.',
  );
}

export const SHARED_MAC_FIX =
  'Recreate the container that has a fixed MAC address without it: omit --mac-address, or mac_address in compose.yaml. Tools that copy a container, such as Portainer, copy its MAC address unless you clear the field.';

export function containerWithSharedMac({ name, node }: Container, other: string): Conclusion {
  return cause(
    'container-mac-shared',
    `${name} and ${other} on ${node.name} have the same MAC address, so only the one that has sent last gets its packets.`,
    SHARED_MAC_FIX,
  );
}

function reattachment({ name, node }: Container): string {
  return `To recreate the interface, run "docker restart ${commandWord(name, 'CONTAINER')}" on ${node.name}. If it happens again, make the network manager ignore veth*.`;
}
