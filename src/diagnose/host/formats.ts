/**
 * Parses the configuration of other programs, as far as the checks need it: sections of systemd and NetworkManager, and
 * the ipsets of firewalld. Pure. Text that is not understood is ignored.
 */
import { parseCidr } from '../../lib/net/cidr.ts';
import { parseIp } from '../../lib/net/ip.ts';

/** The last value of each key, by `section.key`, as systemd reads them. An empty value removes an earlier one. */
export function parseSections(text: string): ReadonlyMap<string, string> {
  const found = new Map<string, string>();
  let section = '';
  for (const line of text.split('\n')) {
    section = /^\s*\[(.+)\]\s*$/.exec(line)?.[1] ?? section;
    const [, key, value] = /^([\w-]+)\s*=\s*(.*)/s.exec(line.trim()) ?? [];
    if (key === undefined || value === undefined) continue;
    if (value === '') found.delete(`${section}.${key}`);
    else found.set(`${section}.${key}`, value);
  }
  return found;
}

/** Whether a value is one of the ways in which systemd and GLib write "no". */
export function isNo(value: string): boolean {
  return /^(no|n|false|f|off|0)$/i.test(value);
}

/** The addresses and ranges in the XML file of an ipset. None if it has other entries too, such as MACs or ports. */
export function parseIpsetEntries(xml: string): readonly string[] {
  const tags = xml.replace(/<!--[\s\S]*?-->/g, '').matchAll(/<entry>([^<]*)</g);
  const entries = [...tags].map(([, entry = '']) => entry.trim());
  const isRange = (entry: string): boolean =>
    parseCidr(entry) !== undefined || entry.split('-').every((end) => parseIp(end) !== undefined);
  return entries.every(isRange) ? entries : [];
}
