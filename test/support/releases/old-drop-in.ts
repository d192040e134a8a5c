/** Docker's drop-in as earlier releases wrote it, with a shell around dockerd. */
import { createHash } from 'node:crypto';
import { dropIn, type LeasePlaces } from '../../../src/runtime/startup/drop-in.ts';

const WRAPPER = `# Docker's log keeps its name behind the shell below.
SyslogIdentifier=dockerd
# On a host without a lease Docker starts as if this file were not there.
ExecStart=
ExecStart=/bin/sh -c 'exec "$$0" "$$@" $$\{FLANNEL_SUBNET:+--bip=$$FLANNEL_SUBNET} \\
  $$\{FLANNEL_MTU:+--mtu=$$FLANNEL_MTU} $$\{FLANNEL_IPV6_SUBNET:+--ipv6 --fixed-cidr-v6=$$FLANNEL_IPV6_SUBNET}' \\
`;

/** The drop-in of 0.9.0. */
export function wrappingDropIn(command: string, places: LeasePlaces): string {
  return rewritten(dropIn(command, places), (settings) =>
    settings
      .replace(/^EnvironmentFile=.*\n/m, '')
      .replace(/^# Logs it.*\n(.*\n){3}/m, '')
      .replace(/\{ PATH=\S+ (exec .*); \}/, '$1')
      .replace(/^# Turns the lease[\s\S]*/m, () => `${WRAPPER}  ${command}\n`),
  );
}

/** The drop-in of the releases up to 0.8.0, without the step that refreshes it. */
export function oldDropIn(command: string, places: LeasePlaces): string {
  return rewritten(wrappingDropIn(command, places), (settings) =>
    settings.replace(/^#.*\n.*--refresh.*\n/m, ''),
  );
}

function rewritten(text: string, change: (settings: string) => string): string {
  const [head, before = ''] = text.split(/^# [0-9a-f]{64}\n/m);
  const settings = change(before);
  return `${head}# ${createHash('sha256').update(settings).digest('hex')}\n${settings}`;
}
