/** NetworkManager's devices, and the lists by which its configuration selects them. Pure. */

export interface Device {
  readonly name: string;
  readonly type: string;
  readonly driver: string;
  readonly mac: string;
  readonly isManaged: boolean;
  /** Whether NetworkManager has applied a profile, and does not only watch what another program has set up. */
  readonly isConfigured: boolean;
}

export const DEVICE_FIELDS = 'GENERAL.DEVICE,GENERAL.TYPE,GENERAL.DRIVER,GENERAL.HWADDR,GENERAL.STATE';
const STATE = { unmanaged: 10, disconnected: 30 } as const;

/** Parses DEVICE_FIELDS as "nmcli --terse device show" prints them. */
export function parseDevices(output: string): readonly Device[] {
  const paragraphs = output.split('\n\n').filter((paragraph) => paragraph.trim() !== '');
  return paragraphs.map((paragraph) => {
    const field = (key: string): string =>
      new RegExp(`^GENERAL\\.${key}:(.*)`, 'm').exec(paragraph)?.[1] ?? '';
    const state = Number.parseInt(field('STATE'), 10);
    return {
      name: field('DEVICE'),
      type: field('TYPE'),
      driver: field('DRIVER'),
      mac: field('HWADDR'),
      isManaged: state > STATE.unmanaged,
      isConfigured: state > STATE.disconnected && !field('STATE').includes('externally'),
    };
  });
}

/** The entries of the device list with this key, such as `match-device`, in the text of a configuration. */
export function deviceList(configuration: string, key: string): readonly string[] {
  const line = configuration.split('\n').find((each) => each.startsWith(`${key}=`)) ?? '';
  const entries = line.slice(key.length + 1).split(/[,;]/);
  return entries.map((entry) => entry.trim()).filter((entry) => entry !== '');
}

/** A list that has only exceptions selects all other devices. */
export function isSelected(device: Device, list: readonly string[]): boolean {
  const exceptions = list.flatMap((entry) => /^except:(.*)/.exec(entry)?.[1] ?? []);
  const wanted = list.filter((entry) => !entry.startsWith('except:'));

  if (exceptions.some((entry) => matches(device, entry))) return false;
  return wanted.length === 0 ? exceptions.length > 0 : wanted.some((entry) => matches(device, entry));
}

function matches(device: Device, entry: string): boolean {
  const [, kind, value = entry] = /^(interface-name|type|driver|mac):(.*)/.exec(entry) ?? [];
  const isMac = value.toUpperCase() === device.mac;
  switch (kind) {
    case 'interface-name':
      return value.startsWith('=')
        ? value.slice(1) === device.name
        : globPattern(value.replace(/^~/, '')).test(device.name);
    case 'type':
      return value === device.type;
    case 'driver':
      return value.split('/')[0] === device.driver;
    case 'mac':
      return isMac;
    default:
      return value === '*' || value === device.name || isMac;
  }
}

function globPattern(glob: string): RegExp {
  const literal = glob.replace(/[^\w*?]/g, '\\$&');
  return new RegExp(`^${literal.replaceAll('?', '.').replace(/\*+/g, '.*')}$`);
}
