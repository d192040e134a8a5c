/** Pebble, an ACME server for tests, with its DNS server. It validates each challenge as a public CA does. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { run } from '../command.ts';
import { eventually } from '../eventually.ts';
import type { Host } from '../lab/lab.ts';
import { importImage } from '../manual/manual.ts';
import type { DebianRoot } from './debian-root.ts';
import { TRAEFIK } from './discovery.ts';

const PROGRAMS = '/var/cache/tsflannel-pebble/bookworm/usr/bin';

/** Starts both servers. Every name resolves to `site`. Resolves with the file of the root certificate that visitors trust. */
export async function startPebble(host: Host, site: string): Promise<string> {
  if (!existsSync(PROGRAMS))
    throw new Error(`${PROGRAMS} is missing; see need_pebble in deploy/prepare/prepare.sh`);
  const { address, directory: cwd } = host;
  const createCertificate = `openssl req -x509 -newkey rsa:2048 -nodes -keyout api.key -out api.pem -subj /CN=pebble -addext subjectAltName=IP:${address}`;
  await run(createCertificate.split(' '), { cwd });
  const pebble = {
    listenAddress: ':14000',
    managementListenAddress: ':15000',
    certificate: 'api.pem',
    privateKey: 'api.key',
    httpPort: 80,
    tlsPort: 443,
  };
  writeFileSync(join(cwd, 'pebble.json'), JSON.stringify({ pebble }));
  host.start([`${PROGRAMS}/pebble-challtestsrv`, '-dns01=:53', `-defaultIPv4=${site}`, '-defaultIPv6=']);
  // By default, Pebble pauses, rejects nonces and reuses validations at random.
  const env = { PEBBLE_VA_NOSLEEP: '1', PEBBLE_WFE_NONCEREJECT: '0', PEBBLE_AUTHZREUSE: '0' };
  host.start([`${PROGRAMS}/pebble`, '-config=pebble.json', `-dnsserver=${address}:53`], { cwd, env });
  const fetchRoot = `curl -fsS --noproxy * --cacert api.pem --output root.pem https://${address}:15000/roots/0`;
  await eventually("Pebble's root certificate", () => host.run(fetchRoot.split(' '), { cwd }));
  return join(cwd, 'root.pem');
}

/** Creates `traefik:3`, whose resolver `letsencrypt` uses Pebble, and whose DNS provider `exec` writes to Pebble's DNS server. */
export async function importTraefikFor(pebble: Host, root: DebianRoot): Promise<void> {
  const setRecord = `#!/bin/busybox sh
    case $1 in present) call=set-txt ;; *) call=clear-txt ;; esac
    busybox wget -qO- --post-data '{"host":"'$2'","value":"'$3'"}' http://${pebble.address}:8055/$call`;
  await root.run(['tee', '/opt/set-record'], { input: setRecord });
  await root.run(['chmod', '+x', '/opt/set-record']);
  await root.run(['tee', '/opt/api.pem'], { input: readFileSync(join(pebble.directory, 'api.pem'), 'utf8') });
  const entrypoint = [
    ...['busybox', 'env', 'LEGO_CA_CERTIFICATES=/opt/api.pem', 'EXEC_PATH=/opt/set-record'],
    TRAEFIK,
    '--global.checkNewVersion=false',
    `--certificatesResolvers.letsencrypt.acme.caServer=https://${pebble.address}:14000/dir`,
  ];
  await importImage(root, 'traefik:3', [TRAEFIK, '/opt/api.pem', '/opt/set-record'], entrypoint);
}
