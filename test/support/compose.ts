/** What the tests with real Compose projects share. */

/** Debian's Docker Compose, as deploy/prepare.sh has unpacked it. */
export const COMPOSE = '/var/cache/tsflannel-compose/trixie/usr/libexec/docker/cli-plugins/docker-compose';

/** The command line of a caching resolver that forwards to `server`. */
export function dnsmasq(server: string): readonly string[] {
  return [
    ...['dnsmasq', '--keep-in-foreground', '--log-facility=-', '--conf-file=/dev/null', '--pid-file='],
    ...['--user=root', '--no-resolv', '--no-hosts', `--server=${server}`],
  ];
}
