/** What the dry run of `init --import-flannel` says will change, apart from the subnets. Pure. */
import type { TakeoverFacts } from '../../agent/control/local-api.ts';
import { ALLOWED_SOURCES_EFFECT } from '../../api/problems/allowed-sources.ts';
import { type NetworkConfig, networksOf } from '../../config/network-config.ts';

export function takeoverChanges(network: NetworkConfig, facts: TakeoverFacts): readonly string[] {
  return [
    routedClientsText(network),
    masqueradeText(facts),
    `tsflannel's routes and firewall rules for ${networksOf(network).join(' and ')} replace flannel's. Docker and its containers keep running.`,
  ];
}

function routedClientsText({ AllowedSources: allowed = [] }: NetworkConfig): string {
  if (allowed.length > 0)
    return `External clients with a static route to the containers keep their access if they are in AllowedSources: ${allowed.join(', ')}. Published ports stay open to all.`;
  return (
    'External clients with a static route to the containers, such as load balancers and monitors, need to be in ' +
    'AllowedSources, which is empty. To keep their access, add "--allowed-sources CIDR,CIDR" to this command. ' +
    `${ALLOWED_SOURCES_EFFECT} Published ports stay open to all.`
  );
}

function masqueradeText({ didMasquerade, willMasquerade }: TakeoverFacts): string {
  if (didMasquerade === null)
    return `Whether flanneld has --ip-masq is unknown. The agent ${willMasquerade ? 'masquerades' : 'does not masquerade'} outbound traffic.`;
  if (willMasquerade)
    return `The agent masquerades outbound traffic (--ip-masq), ${didMasquerade ? 'like' : 'unlike'} flanneld on this host.`;
  if (!didMasquerade) return 'Like flanneld on this host, the agent leaves masquerading to Docker.';
  return (
    "--ip-masq=false ends flanneld's masquerade. Containers lose their outbound traffic, unless Docker masquerades " +
    'it or your routers know the container network.'
  );
}
