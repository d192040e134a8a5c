/**
 * Adds a note to `doctor` if neither Docker nor the agent masquerades a host's containers. That is harmless if the
 * routers have a route to the container network. Pure.
 */
import { subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { isOnLease } from '../../../runtime/networks/problems.ts';
import { type HostRecord, isUnknown } from '../host-record.ts';

/** The network option that shows dockerd's `--ip-masq` on the default bridge. */
const MASQUERADE_OPTION = 'com.docker.network.bridge.enable_ip_masquerade';

export function masqueradeNotes({ engine, options, snapshot }: HostRecord): readonly string[] {
  if (options.ipMasq || isUnknown(engine) || engine.value === null || snapshot?.own == null) return [];
  const leases = subnetsOf(snapshot.own);
  return engine.value.networks
    .filter((network) => isOnLease(network, leases) && !network.internal)
    .filter((network) => network.options[MASQUERADE_OPTION] === 'false')
    .map(
      ({ device, name }) =>
        `Neither Docker nor the agent masquerades the containers on ${device ?? name}, so their outbound traffic depends on your own routes or NAT rules. ` +
        'If it fails, restart the agent with --ip-masq; for the service, set TSFLANNEL_IP_MASQ=true in /etc/default/tsflannel.',
    );
}
