/**
 * Puts `managed=0` of a `[device]` section into effect in a running NetworkManager, without deconfiguring a device.
 * NetworkManager evaluates such a section only when a device appears, so the existing devices are released one by one.
 */
import { shortList } from '../../lib/errors.ts';
import { HostFiles } from '../foreign-files.ts';
import { runTool } from '../tools.ts';
import { DEVICE_FIELDS, type Device, deviceList, dhcpPluginOf, isSelected, parseDevices } from './devices.ts';

const RUNNING_MARKER = 'run/systemd/units/invocation:NetworkManager.service';
const TOOL_OPTIONS = { timeoutMs: 10_000 } as const;
/** The exit code of nmcli for a device that does not exist. */
const NOT_FOUND = 10;

/**
 * Releases the devices that `ownList` selects, and reloads the configuration. Returns a warning if
 * NetworkManager runs and was not reloaded.
 */
export async function releaseAndReload(root: string, ownList: readonly string[]): Promise<readonly string[]> {
  if (!(await new HostFiles(root).exists(RUNNING_MARKER))) return [];
  const isOwn = (device: Device): boolean => isSelected(device, ownList);

  try {
    // Unmanaged devices are released too: if only a setting of tsflannel 0.10.0 excludes them, NetworkManager would
    // manage them again after the reload.
    const devices = await readDevices();
    await release(devices.filter(isOwn));

    const endangered = await takenDownByReload(devices.filter((device) => !isOwn(device)));
    if (endangered.length > 0) return [skippedReloadWarning(endangered)];
    // Without `conf`, NetworkManager would also restart its DNS plugin.
    await nmcli('general', 'reload', 'conf');

    // Docker or the agent may have created a device meanwhile.
    await release((await readDevices()).filter((device) => isOwn(device) && device.isManaged));
    return [];
  } catch {
    return [
      'Warning: NetworkManager did not reload its configuration, because a call to it failed. Check with "tsflannel doctor" that it leaves tsflannel\'s devices alone.',
    ];
  }
}

/**
 * Makes NetworkManager stop managing these devices. They keep their addresses and ports, even if a profile is
 * active on them.
 */
async function release(devices: readonly Device[]): Promise<void> {
  for (const { name } of devices) {
    await nmcli('device', 'set', name, 'managed', 'no').catch((error: { readonly code?: unknown }) => {
      if (error.code !== NOT_FOUND) throw error;
    });
  }
}

/**
 * The devices that a reload would take down: those that NetworkManager has configured although `unmanaged-devices`
 * now selects them. The uplink can be among them: the files of tsflannel up to 0.10.0 disabled an `unmanaged-devices`
 * list with only `except:` entries, so NetworkManager may have taken over eth0.
 */
async function takenDownByReload(devices: readonly Device[]): Promise<readonly Device[]> {
  const configuration = await runTool('NetworkManager', ['--print-config'], TOOL_OPTIONS);
  const unmanaged = deviceList(configuration, 'unmanaged-devices');
  const dhcpPlugin = dhcpPluginOf(configuration);
  return devices.filter((device) => device.isConfigured && isSelected(device, unmanaged, dhcpPlugin));
}

function skippedReloadWarning(devices: readonly Device[]): string {
  const names = shortList(
    devices.map(({ name }) => name),
    5,
  );
  return `Warning: NetworkManager was not reloaded, because that would take down ${names}, which it has configured although its unmanaged-devices say otherwise. Before the next reload or boot, see docs/reference/host.md#networkmanager.`;
}

async function readDevices(): Promise<readonly Device[]> {
  const output = await nmcli('--terse', '--escape', 'no', '--fields', DEVICE_FIELDS, 'device', 'show');
  // Import lazily, because this loads native code that is otherwise not needed when Docker starts.
  const { Ethtool } = await import('../netlink/devices/ethtool.ts');
  using ethtool = Ethtool.open();
  return parseDevices(output, (name) => ethtool.permanentAddress(name));
}

function nmcli(...words: readonly string[]): Promise<string> {
  return runTool('nmcli', words, TOOL_OPTIONS);
}
