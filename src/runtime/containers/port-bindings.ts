/** The ports of the host that a container publishes in IPv4. Pure. */
import { PORT_MAX } from '../../config/limits.ts';
import { PORT_PROTOCOLS, type PortRange, singlePort } from '../../config/ports.ts';
import { array, Fields, integer } from '../../lib/text/strict-json.ts';
import { optionalField, word } from '../engine/engine-fields.ts';

export interface PortBinding extends PortRange {
  /** On which of the host's addresses the ports are published. */
  readonly scope: 'all' | 'one' | 'loopback';
}

/** Parses `Ports` of /containers/json, which has an entry for each port of a range. Throws DecodeError. */
export function parseBindings(value: unknown): readonly PortBinding[] {
  const kindOf = ({ protocol, scope }: PortBinding): string => `${protocol} ${scope}`;
  const ports = array(parseBinding)(value).flat();
  ports.sort((a, b) => Number(kindOf(a) > kindOf(b)) - Number(kindOf(a) < kindOf(b)) || a.first - b.first);
  const ranges: PortBinding[] = [];
  for (const port of ports) {
    const previous = ranges.at(-1);
    const continues =
      previous !== undefined && kindOf(previous) === kindOf(port) && port.first <= previous.last + 1;
    if (continues) ranges[ranges.length - 1] = { ...previous, last: port.last };
    else ranges.push(port);
  }
  return ranges;
}

function parseBinding(value: unknown): readonly PortBinding[] {
  const fields = new Fields(value);
  const port = optionalField(fields, 'PublicPort', integer(0, PORT_MAX));
  const type = optionalField(fields, 'Type', word) ?? 'tcp';
  // Podman may leave the address empty.
  const address = optionalField(fields, 'IP', word) || '0.0.0.0';
  const protocol = PORT_PROTOCOLS.find((each) => each === type);
  if (!port || protocol === undefined || address.includes(':')) return [];
  return [{ ...singlePort(protocol, port), scope: scopeOf(address) }];
}

function scopeOf(address: string): PortBinding['scope'] {
  if (address === '0.0.0.0') return 'all';
  return address.startsWith('127.') ? 'loopback' : 'one';
}
