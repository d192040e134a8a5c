/**
 * Recognizes the earlier formats of Docker's drop-in, which `docker-opts --refresh` converts. That of the first release has
 * no checksum, and appends the lease's options to the command. From 0.2.0 to 0.9.0, a shell around dockerd adds them. Pure.
 */
import { hash } from 'node:crypto';

/** The SHA-256 digests of the first release's drop-ins, without the path and command that differ between hosts. */
const DIGESTS: ReadonlySet<string> = new Set([
  '19681a6b2e6869927b641c5ed7333489de7d0d660ec4708c5c039a01582d1949',
  'e73ecfd90b8c9ec84b3c70cbdaff03c977eedbdebfa76124edc5f21905b03b1d',
  'e9f251df8354ce88a8059b1d8d1945df147c651c015a2a958dfc352c57abcbe9',
  '43d65d6e744e62870689540d427f05db5f072937b019096754346452b442c1a0',
]);

/** The shell of 0.2.0 to 0.9.0, as it stands before Docker's command. */
const WRAPPER = `/bin/sh -c 'exec "$$0" "$$@" $$\{FLANNEL_SUBNET:+--bip=$$FLANNEL_SUBNET} \\
  $$\{FLANNEL_MTU:+--mtu=$$FLANNEL_MTU} $$\{FLANNEL_IPV6_SUBNET:+--ipv6 --fixed-cidr-v6=$$FLANNEL_IPV6_SUBNET}' \\
  `;

/** Whether the text is an unedited drop-in of the first release for this command. */
export function isOfFirstRelease(found: string, command: string): boolean {
  // Removing the Debian package edits the drop-in so that Docker starts without tsflannel. Undo that edit before
  // comparing.
  const text = found.replace(
    /^ExecStartPre=-(\/usr\/bin\/env tsflannel[\s\S]*?)^EnvironmentFile=-\/var\/lib\/tsflannel\/subnet\.env\n/m,
    'ExecStartPre=$1',
  );
  const [, path = ''] = /^EnvironmentFile=-(.*)$/m.exec(text) ?? [];
  const common = text.replace(`\nExecStart=${withoutAdded(command)} `, '\nExecStart= ').replaceAll(path, '');
  return DIGESTS.has(hash('sha256', common));
}

/** The ExecStart that 0.2.0 to 0.9.0 wrote for a command. */
export function wrappedCommand(command: string): string {
  return command.replace(/^[-+!|]*/, (prefix) => `${prefix}${WRAPPER}`);
}

/** Docker's own command in an ExecStart of either earlier format, without tsflannel's options. */
export function commandOfEarlierFormat(line: string): string {
  const wrapper = /\/bin\/sh -c 'exec "\$\$0" [^']*'\s*/;
  if (wrapper.test(line)) return line.replace(wrapper, '');

  // Of the first release's drop-ins, only the shipped one has the command inside a shell.
  const [, inShell] = /^\/bin\/sh -c 'exec (.*)'$/.exec(line) ?? [];
  return withoutAdded(inShell?.replaceAll('$$', '$') ?? line);
}

function withoutAdded(command: string): string {
  return command
    .replace(/\s+--(bip|mtu|fixed-cidr-v6)(=|\s+)("[^"]*"|'[^']*'|\S+)/g, '')
    .replace(/\s+--ipv6(=\S+)?(?=\s|$)/g, '');
}
