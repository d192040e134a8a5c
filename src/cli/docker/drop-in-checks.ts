/** Checks Docker's own settings for `docker-opts --format dropin --apply`. */
import { problem } from '../../api/problems/catalogue.ts';
import { ACCEPT_MARK_OPTION, DIRECT_ROUTING_OPTION } from '../../api/problems/docker-nftables.ts';
import { conflictsText, correctionText, stopsDocker } from '../../api/problems/docker-start.ts';
import type { Problem } from '../../api/status.ts';
import type { AgentOptions } from '../../config/agent-options.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import type { EngineInfo } from '../../runtime/engine/engine.ts';
import { readDaemonSettings } from '../../runtime/startup/daemon-settings.ts';
import type { DockerUnit } from '../../runtime/startup/docker-unit.ts';
import { commandToCopy, execStart } from '../../runtime/startup/drop-in.ts';
import { readInstalledDropIn } from '../../runtime/startup/installed-drop-in.ts';
import { type DockerOptions, subnetsOfOptions } from '../../runtime/startup/options.ts';
import { settingConflicts } from '../../runtime/startup/setting-conflicts.ts';
import {
  type DaemonSettings,
  isOff,
  isOn,
  usesNftables,
  valuesOf,
} from '../../runtime/startup/setting-values.ts';
import { dropInProblems } from '../../runtime/startup/start-problems.ts';

/** Throws TsflannelError (exit 7) if Docker or its containers would not start with the drop-in. */
export async function requireFittingSettings(
  unit: DockerUnit,
  options: DockerOptions,
  addresses: Interfaces['addresses'],
): Promise<void> {
  const settings = await settingsWithDropIn(unit, options);
  if (settings.keys === null)
    throw TsflannelError.of(
      'daemon-json',
      EXIT.conflict,
      `${settings.file} is not valid JSON, so Docker cannot start.`,
      'Correct the file, then run the command again.',
    );
  const conflicts = settingConflicts(settings, addresses).filter(({ stops }) => stops !== 'nothing');
  if (conflicts.length === 0) return;
  throw TsflannelError.of(
    'daemon-json',
    EXIT.conflict,
    `${stopsDocker(conflicts) ? 'Docker' : 'Containers'} would not start with the drop-in: ${conflictsText(conflicts)}.`,
    `${correctionText(conflicts)}, then run the command again.`,
  );
}

/** What the user should know before restarting Docker with the new drop-in. `backend` is that of a running Docker. */
export async function dropInWarnings(
  unit: DockerUnit,
  options: DockerOptions,
  addresses: Interfaces['addresses'],
  { iptablesForwardRules }: Pick<AgentOptions, 'iptablesForwardRules'>,
  backend?: EngineInfo['firewallBackend'],
): Promise<readonly Problem[]> {
  const warnings = [...(await dropInProblems(unit, await readInstalledDropIn(unit)))];
  const settings = await settingsWithDropIn(unit, options);
  const conflicts = settingConflicts(settings, addresses);
  if (conflicts.length > 0)
    warnings.push(problem('docker-settings-conflict', { conflicts, isRunning: true }));
  if (iptablesForwardRules && isOff(settings, 'icc')) warnings.push(problem('docker-icc-overridden', {}));
  if (usesNftables(settings, backend)) warnings.push(...missingNftablesOptions(settings, options));
  return warnings;
}

/**
 * Reports if `bridge-accept-fwmark` or `allow-direct-routing` is missing. Unless both are set, Docker's nftables
 * backend drops what other hosts send to docker0.
 */
function missingNftablesOptions(settings: DaemonSettings, dockerOptions: DockerOptions): readonly Problem[] {
  const options = [
    ...(valuesOf(settings, 'bridge-accept-fwmark').at(-1)?.value ? [] : [ACCEPT_MARK_OPTION]),
    ...(isOn(settings, 'allow-direct-routing') ? [] : [DIRECT_ROUTING_OPTION]),
  ];
  const [subnet] = subnetsOfOptions(dockerOptions);
  return subnet && options.length > 0 ? [problem('docker-nftables-drops', { subnet, options })] : [];
}

async function settingsWithDropIn(unit: DockerUnit, options: DockerOptions): Promise<DaemonSettings> {
  const command = execStart(await unit.texts()) ?? 'dockerd';
  return await readDaemonSettings(unit, commandToCopy(command), options);
}
