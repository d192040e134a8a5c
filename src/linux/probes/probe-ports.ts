/**
 * The source ports of the probes of `why`. They lie above Linux's default range for clients, so that every host can tell
 * these probes from the connections of applications. A ping uses them as its identifier.
 */
const FIRST = 61_000;
export const FIRST_PROBE_PORT: number = FIRST;
export const PROBE_PORTS = 16;
export const PROBE_PORT_RANGE: string = `${FIRST}-${FIRST + PROBE_PORTS - 1}`;

let turn = 0;

/** The next source port. The ports are used in turn, because conntrack remembers a probe for a while. */
export function nextProbePort(): number {
  turn = (turn + 1) % PROBE_PORTS;
  return FIRST + turn;
}

export function isProbePort(port: number): boolean {
  return port >= FIRST && port < FIRST + PROBE_PORTS;
}
