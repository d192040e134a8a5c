/** Notes which tools hold tsflannel's firewall rules on this host. Pure. */
import { whyWithoutIptables } from '../../../api/firewall-tools.ts';
import { FROM_LAN_CHAIN } from '../../../dataplane/firewall/rules/iptables/routing-filter.ts';
import { type HostRecord, isUnknown } from '../host-record.ts';

export function toolNotes({ firewall, snapshot }: HostRecord): readonly string[] {
  if (isUnknown(firewall) || snapshot?.own == null) return [];

  const limited = firewall.value.iptables.find(
    ({ family, lacks }) => lacks && snapshot.config[family === 4 ? 'Network' : 'IPv6Network'] !== undefined,
  );
  if (!limited?.lacks) return [];

  const reason = whyWithoutIptables(limited.lacks);
  if (!Object.keys(limited.filter).some((chain) => chain.startsWith('TSFLANNEL-')))
    return [`tsflannel uses only nftables here, because ${reason}.`];

  const note = `tsflannel uses nftables here, and iptables only where your own rules in it need that, because ${reason}.`;
  const limit =
    'The routing filter cannot recognise replies or destination NAT, so your accepts between LANs must cover both directions.';
  return [FROM_LAN_CHAIN in limited.filter ? `${note} ${limit}` : note];
}
