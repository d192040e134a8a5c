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

interface Start {
  readonly flags: RawAgentOptions;
  readonly stored: RawAgentOptions;
  /** Whether an agent has served this host in its present cluster. */
  readonly hasRun: boolean;
}

/** The flags, with `--ip-masq` if this start replaces a flanneld that had it, and no option says otherwise. */
export async function withFlannelMasquerade(
  system: System,
  { flags, stored, hasRun }: Start,
): Promise<RawAgentOptions> {
  const { options, raw } = orThrow(resolveAgentOptions({ flags, stored, hostName: hostname() }));
  const wasTakenOver = hasRun && stored['adopt-flannel'] !== undefined;
  const isChosen = Boolean(raw['ip-masq']?.at(-1));
  if (!options.adoptFlannel || wasTakenOver || isChosen) return flags;
  return (await didFlanneldMasquerade(system, options.subnetFile))
    ? { ...flags, 'ip-masq': ['true'] }
    : flags;
}

/** Without subnet.env, flanneld's rules decide: a unit with `RuntimeDirectory=flannel` deletes the file when it stops. */
export async function didFlanneldMasquerade({ exec }: System, subnetFile: string): Promise<boolean> {
  const text = await readSubnetFile(subnetFile);
  const value = parseEnvFile(text ?? '').get('FLANNEL_IPMASQ');
  return value === undefined ? await hasFlannelMasquerade(exec) : value.toLowerCase() === 'true';
}
