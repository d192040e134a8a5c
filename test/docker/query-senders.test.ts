/** Queries that a real Docker engine forwards from the host's namespace are traced back to their containers. */
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { describe, expect, onTestFinished, test } from 'vitest';
import { QuerySenders } from '../../src/services/dns/senders/query-senders.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import type { Host } from '../support/lab/lab.ts';
import { useLab } from '../support/lab/use-lab.ts';

const engines = process.env['TSFLANNEL_TEST_LONG'] === '1' ? ENGINES : ENGINES.slice(-1);

describe.each(engines)('Docker $version', (which) => {
  let host: Host;
  let engine: Engine;

  useLab(async (lab) => {
    host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
    host.resolvConf('nameserver 127.0.0.1\n');
    engine = await startEngine(host.netns, host.directory, [], which);
    await engine.docker(['network', 'create', 'shop']);
  });

  test('the sending container is identified for its first DNS query, for docker exec and after a restart', async () => {
    const senders = new QuerySenders();
    onTestFinished(() => senders[Symbol.dispose]());
    const resolver = createSocket({ type: 'udp4', lookup: (address, _, done) => done(null, address, 4) });
    onTestFinished(() => void resolver.close());
    const listening = once(resolver, 'listening');
    inNamespace(host.netns, () => resolver.bind({ address: '127.0.0.1', port: 53, exclusive: true }));
    await listening;
    const seen: (readonly string[])[] = [];
    resolver.on('message', (query, { address, port }) => {
      seen.push(senders.senderOf(query));
      // An empty response with NOERROR.
      resolver.send(Buffer.from(query).fill(0x81, 2, 3).fill(0x80, 3, 4), port, address);
    });
    const sendersDuring = async (args: readonly string[]): Promise<readonly string[]> => {
      seen.length = 0;
      await engine.docker(args);
      return [...new Set(seen.map((ids) => ids.join()))];
    };
    const lookUp = ['sh', '-c', 'nslookup MixedCase.example. || true'];
    const idOf = async (name: string) => (await engine.docker(['inspect', '--format={{.Id}}', name])).trim();

    const first = await sendersDuring(['run', '--name=once', '--network=shop', 'busybox', ...lookUp]);
    expect(first).toEqual([await idOf('once')]);
    expect(await sendersDuring(['start', '--attach', 'once'])).toEqual(first);
    await engine.runContainer('web', ['--network=shop']);
    expect(await sendersDuring(['exec', '--user=1000', 'web', ...lookUp])).toEqual([await idOf('web')]);
  });
});
