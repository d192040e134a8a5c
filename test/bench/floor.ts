/**
 * The baseline for the cost of an agent: the smallest program that asks of Node and the kernel what any agent must,
 * with none of our logic. `floor.js DIR` does the work of a restart and exits. `floor.js DIR join VOTER...` adds the
 * handshakes, files and firewall transactions of a join. `floor.js DIR idle` continues to send the packets of an idle voter
 * with two peers.
 */
const require = process.getBuiltinModule('node:module').createRequire(import.meta.url);
for (const name of ['node:http', 'node:fs/promises', 'node:zlib', 'koffi']) require(name);
const { execFileSync } = process.getBuiltinModule('node:child_process');
const crypto = process.getBuiltinModule('node:crypto');
const tls = process.getBuiltinModule('node:tls');
const [directory, mode, ...voters] = process.argv.slice(2);

// Loads only LevelDB's native binding, because an agent has the JavaScript around it in its compile cache.
const level = require('classic-level/binding.js');
await level.db_open(level.db_init(), `${directory}/floor`, { createIfMissing: true });
const secureContext = tls.createSecureContext({ ca: [] });
crypto.sign(null, Buffer.alloc(32), crypto.generateKeyPairSync('ed25519').privateKey);
execFileSync('nft', ['list', 'tables']);
execFileSync('iptables-save');
if (mode === 'join') await join();
if (mode !== 'idle') process.exit();

const socket = process.getBuiltinModule('node:dgram').createSocket('udp4');
const seal = (bytes: Buffer): Buffer =>
  crypto.createCipheriv('aes-256-gcm', Buffer.alloc(32), Buffer.alloc(12)).update(bytes);
const send = (): void => socket.send(seal(Buffer.alloc(64)), socket.address().port, '127.0.0.1');
socket.on('message', seal).bind(0, '127.0.0.1');
// Four packets a second each for Raft, for the probes and for the name service.
setInterval(send, 1_000 / 12);

async function join(): Promise<void> {
  const { writeFile } = process.getBuiltinModule('node:fs/promises');
  const handshake = (host = ''): Promise<void> =>
    new Promise((done) => tls.connect({ host, port: 6473, secureContext, rejectUnauthorized: false }, done));
  await handshake(voters[0]);
  await Promise.all(voters.map((voter) => handshake(voter)));
  for (const name of ['identity', 'cluster', 'leases', 'subnet.env'])
    await writeFile(`${directory}/floor-${name}`, name, { flush: true });
  const table = 'table ip floor { chain c { type filter hook prerouting priority raw; }; }';
  execFileSync('nft', [`${table}; delete table ip floor`]);
  execFileSync('iptables-restore', ['--noflush'], { input: '*filter\n-N FLOOR\n-X FLOOR\nCOMMIT\n' });
}
