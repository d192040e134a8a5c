/**
 * Carries flanneld's `--ip-masq` over to the agent that replaces it. flannel's script turns Docker's masquerade off where
 * flanneld has that option, so containers would lose their outbound traffic with flanneld's rules.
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
 * Whether flanneld ran with `--ip-masq`, according to subnet.env. A unit with `RuntimeDirectory=flannel`
 * deletes that file when it stops, and then flanneld's rules decide. Null if there are no rules either,
 * because versions before 0.27 may have removed them on exit.
 */
export async function didFlanneldMasquerade({ exec }: System, subnetFile: string): Promise<boolean | null> {
  const text = await readSubnetFile(subnetFile);
  const value = parseEnvFile(text ?? '').get('FLANNEL_IPMASQ');
  if (value !== undefined) return value.toLowerCase() === 'true';
  return (await hasFlannelMasquerade(exec)) ? true : null;
}
