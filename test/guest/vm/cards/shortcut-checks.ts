/**
 * The shortcut between two hosts with Docker's rules, one with the guest's virtio card and one with its e1000 card. The
 * agents have no more capabilities than their service. This kernel also lists its netfilter hooks, and loads modules.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { release } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { until } from '../../../support/eventually.ts';
import { connectPair } from '../../../support/lab/echo.ts';
import type { Container } from '../../../support/lab/lab.ts';
import { NetfilterProgram } from '../../../support/lab/netfilter-program.ts';
import {
  bypasses,
  openAdmitted,
  openShortcut,
  routesBy,
  ShortcutHost,
} from '../../../support/lab/shortcut.ts';
import { Stream } from '../../../support/lab/stream.ts';
import { transfer } from '../../../support/lab/transfer.ts';
import { deviceCounters, returnsToDevice } from '../../../support/lab/vxlan-device.ts';
import { checksumErrors } from '../../../support/lab/wire.ts';
import { assertNoKernelWarning, guestLab, hostWithCard, setOffloads } from './guest.ts';

const STREAM_BYTES = 2 << 20;
/** The sizes of the messages of short connections: within one segment, and over several. Odd ones test the checksum. */
const MESSAGE_BYTES = [1, 100, 1_397, 4_001, 20_000];
const ATTEMPTS = 10;
const ECHOES = 10;
/** The setting that names the program with which the kernel loads modules. */
const MODPROBE_SETTING = '/proc/sys/kernel/modprobe';

const lab = await guestLab();
const { a, b } = await ShortcutHost.pair(lab, 'card', [], (name, options) =>
  hostWithCard(lab, name === 'carda' ? 'virtio_net' : 'e1000', name, options),
);
const hosts = [a, b];
after(() => Promise.all(hosts.map((host) => host[Symbol.asyncDispose]())));
await a.agent.json(['network', 'create', 'back']);
const shared = [await a.run(), await b.run()] as const;
const named = [await a.run({ network: 'back' }), await b.run({ network: 'back' })] as const;

/** Runs one whole connection, which carries this many bytes in each direction. */
async function exchange(from: Container, to: Container, bytes: number): Promise<void> {
  const { client, server } = await connectPair(from, to, to.address);
  await transfer(client, server, bytes);
  await transfer(server, client, bytes);
  client.end();
  await Promise.all([once(client, 'close'), once(server, 'close')]);
}

/**
 * Runs an exchange of which neither host's IP stack forwards a packet. A lease may end on a busy machine, so one that took
 * the ordinary path is repeated. Wrong data fails at once.
 */
async function exchangeOnShortcut(from: Container, to: Container, bytes: number): Promise<void> {
  const forwarded = (): number => a.forwarded() + b.forwarded();
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    using _ = await openShortcut(hosts, from, to);
    const before = forwarded();
    await exchange(from, to, bytes);
    if (forwarded() === before) return;
  }
  assert.fail(`no connection from ${from.name} with ${bytes} bytes stayed on the shortcut`);
}

/** Sends streams in both directions, until each of these hosts has wrapped most of one in place of its VXLAN device. */
async function streamUntilWrapped(
  wrappers: readonly ShortcutHost[],
  from: Container,
  to: Container,
): Promise<void> {
  using stream = await Stream.open(from, to, to.address);
  for (const { host } of wrappers)
    await until(`${host.name} wraps a stream`, async () => {
      const before = await deviceCounters(host);
      await stream.echoesTimes(1, STREAM_BYTES);
      return (await deviceCounters(host)).tx.bytes - before.tx.bytes < STREAM_BYTES / 2;
    });
}

async function showsReason(host: ShortcutHost, reason: string | RegExp): Promise<void> {
  await host.agent.shows({ shortcut: { running: false, reason } });
}

/** Runs a command of the guest's busybox in its initial root, which has the modules. */
function inInitialRoot(...command: readonly string[]): Promise<string> {
  return a.host.run(['chroot', '/proc/1/root', '/bin/busybox', ...command]);
}

for (const [backend, device] of [
  ['host-gw', 'eth0'],
  ['vxlan', 'flannel.1'],
] as const)
  for (const state of ['on', 'off'] as const)
    test(`both cards carry streams and short connections by ${device} with their offloads ${state}`, async () => {
      await a.agent.json(['config', 'set', `Backend.Type=${backend}`, '--yes']);
      await setOffloads(a.host, b.host, state);
      for (const [onA, onB] of [shared, named]) {
        await Promise.all([routesBy(a, onB.address, device), routesBy(b, onA.address, device)]);
        await exchangeOnShortcut(onA, onB, STREAM_BYTES);
        if (device === 'flannel.1') await streamUntilWrapped(hosts, onA, onB);
        for (const bytes of MESSAGE_BYTES) {
          await exchangeOnShortcut(onA, onB, bytes);
          await exchangeOnShortcut(onB, onA, bytes);
        }
      }
      assert.deepEqual([a.host, b.host, ...shared, ...named].flatMap(checksumErrors), []);
    });

test('merged segments are unwrapped from Linux 7.3 on, and otherwise reach the VXLAN device', async () => {
  const isUnwrapped = release().localeCompare('7.3', 'en', { numeric: true }) >= 0;
  await setOffloads(a.host, b.host, 'on');
  using stream = await Stream.open(...shared, shared[1].address);
  for (const { host } of hosts)
    await until(`${host.name} ${isUnwrapped ? 'unwraps a stream' : 'uses its device'}`, async () => {
      const before = await deviceCounters(host);
      await stream.echoesTimes(1, STREAM_BYTES);
      const now = await deviceCounters(host);
      const share = (way: 'tx' | 'rx'): number => (now[way].bytes - before[way].bytes) / STREAM_BYTES;
      // Only a stream that is wrapped is certainly on the shortcut.
      return share('tx') < 0.5 && (isUnwrapped ? share('rx') < 0.5 : share('rx') > 0.9);
    });
  assert.deepEqual([a.host, b.host, ...shared].flatMap(checksumErrors), []);
});

test('a host whose tunnel has its checksum offload off uses the VXLAN device, and its peer need not', async () => {
  using echo = await openShortcut(hosts, ...shared);
  await a.host.run(['ethtool', '--offload', 'flannel.1', 'tx', 'off']);
  await returnsToDevice(a.host, echo);
  await streamUntilWrapped([b], ...shared);
  await a.host.run(['ethtool', '--offload', 'flannel.1', 'tx', 'on']);
  assert.deepEqual([a.host, b.host, ...shared].flatMap(checksumErrors), []);
});

for (const hook of ['prerouting', 'forward', 'postrouting'] as const)
  test(`an eBPF program on the hook ${hook} turns the shortcut off, and sees an open connection`, async () => {
    using echo = await openShortcut(hosts, ...shared);
    using program = new NetfilterProgram(b.host, hook);
    await showsReason(b, new RegExp(`^the eBPF program with id \\d+ is on the netfilter hook ip ${hook}$`));
    const before = program.packets();
    assert.ok(await echo.echoesTimes(ECHOES));
    assert.ok(program.packets() - before >= 2 * ECHOES);
    assert.deepEqual(await bypasses([b], echo), [false]);
  });

test('the shortcut runs beside an eBPF program on the hook input, br_netfilter and bridge conntrack', async () => {
  await inInitialRoot('modprobe', 'br_netfilter');
  using _program = new NetfilterProgram(b.host, 'input');
  await b.host.run(['nft', 'table bridge tracked { chain unused { ct state new; }; }']);
  // A new agent starts the shortcut only after it has listed the hooks.
  await b.agent.restart();
  assert.match(
    await b.host.run(['nft', 'list hooks']),
    /br_nf_pre_routing.*nf_ct_bridge_pre|nf_ct_bridge_pre.*br_nf_pre_routing/s,
  );
  using _ = await openShortcut(hosts, ...shared);
});

test('an unknown module on a hook turns the shortcut off until it leaves', async () => {
  // The rule is for the host's own traffic, but its module also hooks postrouting.
  const chain = 'chain input { type filter hook input priority 0; tcp dport 9 synproxy; }';
  await b.host.run(['nft', `table ip proxy { ${chain}; }`]);
  await showsReason(b, 'the kernel module nf_synproxy_core is on the netfilter hook ip postrouting');
  await b.host.run(['nft', 'delete table ip proxy']);
  using _ = await openShortcut(hosts, ...shared);
});

test('the shortcut needs FastPath while nfnetlink_hook is missing, and each agent asks for it only once', async () => {
  const [script, log] = [join(lab.directory, 'modprobe'), join(lab.directory, 'modprobe.log')];
  // The kernel starts the script in the initial root, where this root is /host.
  writeFileSync(script, `#!/bin/sh\necho "$*" >>/host${log}\nexit 1\n`, { mode: 0o755 });
  const modprobe = readFileSync(MODPROBE_SETTING);
  writeFileSync(MODPROBE_SETTING, `/host${script}`);
  try {
    await inInitialRoot('rmmod', 'nfnetlink_hook');
    for (const host of hosts) await showsReason(host, 'it needs the kernel module nfnetlink_hook');
    // Each of these reasons takes a further proof.
    for (const host of hosts) {
      await host.host.ip('rule add priority 7 lookup 7');
      await showsReason(host, /routing rule/);
      await host.host.ip('rule delete priority 7');
      await showsReason(host, /nfnetlink_hook/);
    }
    assert.equal(readFileSync(log, 'utf8').match(/nfnetlink-subsys-12/g)?.length, hosts.length);

    await a.agent.json(['config', 'set', 'FastPath=true']);
    using _ = await openAdmitted(hosts, ...shared);
    await a.agent.json(['config', 'set', 'FastPath=false']);
  } finally {
    writeFileSync(MODPROBE_SETTING, modprobe);
    await inInitialRoot('modprobe', 'nfnetlink_hook');
  }
  using _ = await openShortcut(hosts, ...shared);
});

test('the kernel has logged no warning', () => assertNoKernelWarning(a.host));
