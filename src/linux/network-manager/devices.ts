/** NetworkManager's devices, and the lists by which its configuration selects them. Pure. */

export interface Device {
  readonly name: string;
  readonly type: string;
  readonly driver: string;
  readonly driverVersion: string;
  /**
   * The permanent MAC address in lower case. A device without one matches no MAC address, not even its
   * current one.
   */
  readonly permanentMac: string | null;
  readonly isManaged: boolean;
  /** Whether NetworkManager has applied a profile, and does not only watch what another program has set up. */
  readonly isConfigured: boolean;
}

export const DEVICE_FIELDS =
  'GENERAL.DEVICE,GENERAL.TYPE,GENERAL.DRIVER,GENERAL.DRIVER-VERSION,GENERAL.STATE';
const ESCAPES: Readonly<Record<string, string>> = { s: ' ', t: '\t', n: '\n', r: '\r' };
const STATE = { unmanaged: 10, disconnected: 30 } as const;

/** Parses DEVICE_FIELDS as "nmcli --terse device show" prints them. It has no field for the permanent address. */
export function parseDevices(
  output: string,
  permanentMacOf: (name: string) => string | null,
): readonly Device[] {
  const paragraphs = output.split('\n\n').filter((paragraph) => paragraph.trim() !== '');
  return paragraphs.map((paragraph) => {
    const field = (key: string): string =>
      new RegExp(`^GENERAL\\.${key}:(.*)`, 'm').exec(paragraph)?.[1] ?? '';
    const state = Number.parseInt(field('STATE'), 10);
    return {
      name: field('DEVICE'),
      type: field('TYPE'),
      driver: field('DRIVER'),
      driverVersion: field('DRIVER-VERSION'),
      permanentMac: permanentMacOf(field('DEVICE')),
      isManaged: state > STATE.unmanaged,
      isConfigured: state > STATE.disconnected && !field('STATE').includes('externally'),
    };
  });
}

/** The entries of the device list with this key, such as `match-device`, in the text of a configuration. */
export function deviceList(configuration: string, key: string): readonly string[] {
  const line = configuration.split('\n').find((each) => each.startsWith(`${key}=`)) ?? '';
  const entries = line.slice(key.length + 1).match(/(\\.|[^,;\\])+/g) ?? [];
  return entries
    .map((entry) => entry.trim().replace(/\\([stnr,;\\])/g, (_, sign: string) => ESCAPES[sign] ?? sign))
    .filter((entry) => entry !== '');
}

/** The DHCP plugin in the output of "NetworkManager --print-config", which shows the default as a comment. */
export function dhcpPluginOf(configuration: string): string {
  return /^(?:# )?dhcp=(\S+)/m.exec(configuration)?.[1] ?? 'internal';
}

/**
 * Whether a device list selects a device. A list that has only exceptions selects all other devices. An
 * exception needs a tag, so `except:eth0` spares nothing.
 */
export function isSelected(device: Device, list: readonly string[], dhcpPlugin?: string): boolean {
  const exceptions = list.flatMap((entry) => /^except:(.*)/i.exec(entry)?.[1] ?? []);
  const wanted = list.filter((entry) => !/^except:/i.test(entry));
  const matchesTag = (entry: string): boolean => matches(device, entry, dhcpPlugin);

  if (exceptions.some(matchesTag)) return false;
  if (wanted.length === 0) return exceptions.length > 0;
  return wanted.some((entry) => matchesTag(entry) || entry === device.name || hasMac(device, entry));
}

function matches(device: Device, entry: string, dhcpPlugin: string | undefined): boolean {
  const [, tag = '', value = ''] = /^([\w-]+):(.*)/.exec(entry) ?? [];
  switch (tag.toLowerCase()) {
    case 'interface-name':
      return value.startsWith('=')
        ? value.slice(1) === device.name
        : globPattern(value.replace(/^~/, '')).test(device.name);
    case 'type':
      return value === device.type;
    case 'driver':
      return hasDriver(device, value);
    case 'mac':
      return hasMac(device, value);
    case 'dhcp-plugin':
      return value === dhcpPlugin;
    default:
      return entry === '*';
  }
}

/**
 * Whether a device matches `DRIVER` or `DRIVER/VERSION`. With a version, NetworkManager compares only the
 * start of the driver's name.
 */
function hasDriver({ driver, driverVersion }: Device, text: string): boolean {
  const slash = text.lastIndexOf('/');
  if (slash < 0) return text === driver;
  return driver.startsWith(text.slice(0, slash)) && globPattern(text.slice(slash + 1)).test(driverVersion);
}

function hasMac({ permanentMac }: Device, text: string): boolean {
  const bytes = text.toLowerCase().split(/[:-]/);
  return bytes.map((byte) => byte.padStart(2, '0')).join(':') === permanentMac;
}

function globPattern(glob: string): RegExp {
  const literal = glob.replace(/[^\w*?]/g, '\\$&');
  return new RegExp(`^${literal.replaceAll('?', '.').replace(/\*+/g, '.*')}$`);
}
