/** What the tests with real Compose projects share. */

/** Debian's Docker Compose, as deploy/prepare/prepare.sh has unpacked it. */
export const COMPOSE = '/var/cache/tsflannel-compose/trixie/usr/libexec/docker/cli-plugins/docker-compose';

/** The current Compose, which deploy/prepare/prepare.sh gets for the long run. */
export const CURRENT_COMPOSE: string =
  process.env['TSFLANNEL_TEST_COMPOSE'] ?? '/var/cache/tsflannel-compose-current/bin/docker-compose';

/** The command line of a caching resolver that forwards to `server`. */
export function dnsmasq(server: string): readonly string[] {
  return [
    ...['dnsmasq', '--keep-in-foreground', '--log-facility=-', '--conf-file=/dev/null', '--pid-file='],
    ...['--user=root', '--no-resolv', '--no-hosts', `--server=${server}`],
  ];
}
