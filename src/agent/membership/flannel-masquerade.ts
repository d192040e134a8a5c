/**
 * Carries flanneld's `--ip-masq` over to the agent that replaces it. If flanneld has that option, flannel's
 * mk-docker-opts.sh turns off Docker's own masquerading, so containers would lose outbound access once flanneld's
 * rules are removed.
 */
import { hostname } from 'node:os';
import { type RawAgentOptions, resolveAgentOptions } from '../../config/agent-options.ts';
import { hasFlannelMasquerade } from '../../dataplane/firewall/drivers/flannel-leftovers.ts';
import { orThrow } from '../../lib/errors.ts';
import type { System } from '../../linux/system.ts';
import { parseEnvFile, readSubnetFile } from '../../runtime/startup/subnet-file.ts';
import type { StartOptions } from '../control/local-api.ts';

const FIX =
  'If it had, containers need that option for outbound traffic; for the service, set TSFLANNEL_IP_MASQ=true in /etc/default/tsflannel and restart it.';

interface EarlierStarts {
  readonly stored: RawAgentOptions;
  /** Whether an agent has served this host in its present cluster. */
  readonly hasRun: boolean;
}

/** The flags, with `--ip-masq` if this start replaces a flanneld that had it, and no option says otherwise. */
export async function withFlannelMasquerade(
  system: System,
  { flags, log, showWarning }: StartOptions,
  { stored, hasRun }: EarlierStarts,
): Promise<RawAgentOptions> {
  const { options, raw } = orThrow(resolveAgentOptions({ flags, stored, hostName: hostname() }));
  const wasTakenOver = hasRun && stored['adopt-flannel'] !== undefined;
  const isChosen = Boolean(raw['ip-masq']?.at(-1));
  if (!options.adoptFlannel || wasTakenOver || isChosen) return flags;
  const didMasquerade = await didFlanneldMasquerade(system, options.subnetFile);
  if (didMasquerade === null) {
    const text = `Cannot tell whether flanneld had --ip-masq: neither ${options.subnetFile} nor a firewall rule shows it.`;
    log.warn('masquerade-unknown', text, { fix: FIX });
    showWarning?.(`${text} ${FIX}`);
  }
  return didMasquerade ? { ...flags, 'ip-masq': ['true'] } : flags;
}

/**
 * Whether flanneld ran with `--ip-masq`, according to subnet.env or else to flanneld's firewall rules. (A unit with
 * `RuntimeDirectory=flannel` deletes that file when it stops.) Null if neither exists: missing rules prove nothing,
 * because flannel before 0.27 may have removed them on exit.
 */
export async function didFlanneldMasquerade(system: System, subnetFile: string): Promise<boolean | null> {
  const text = await readSubnetFile(subnetFile);
  const value = parseEnvFile(text ?? '').get('FLANNEL_IPMASQ');
  if (value !== undefined) return value.toLowerCase() === 'true';
  return (await hasFlannelMasquerade(system.firewallRules)) ? true : null;
}
