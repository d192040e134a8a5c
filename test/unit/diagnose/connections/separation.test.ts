/** The advice for two containers without a common network. */
import { describe, expect, test } from 'vitest';
import type { Container, ContainerNetwork } from '../../../../src/api/applications.ts';
import { outsideCluster, separated } from '../../../../src/diagnose/connections/separation.ts';

/** A network is named unless it has an underscore or is one of Docker's. `!` marks an internal one, `~` a limited one. */
function network(text: string): ContainerNetwork {
  const name = text.replace(/[!~]/, '');
  const isLocal = /_|^(host|none|bridge)$/.test(name);
  const kind = name === 'tsflannel' ? 'shared' : isLocal ? 'local' : 'named';
  return { name, kind, internal: text.endsWith('!'), limited: text.endsWith('~'), addresses: [], names: [] };
}

/** From `PROJECT/SERVICE@HOST NETWORK...`, or `NAME@HOST NETWORK...`. */
function container(text: string): Container {
  const [identity = '', host = '', ...networks] = text.split(/[@ ]/);
  const [project = null, service = null] = identity.includes('/') ? identity.split('/') : [];
  const state = {
    state: 'running',
    id: null,
    image: null,
    health: null,
    exitCode: null,
    stale: false,
  } as const;
  const name = identity.replace('/', '-');
  return {
    ...state,
    node: { id: host, name: host },
    name,
    project,
    service,
    networks: networks.map(network),
    ports: [],
  };
}

function advice(client: string, server: string, ...others: readonly string[]): string {
  const pair = [container(client), container(server)] as const;
  return separated(...pair, [...pair, ...others.map(container)]).fix;
}

const BLOG = 'blog/app@a proxy';
const NEW_INTERNAL = '"tsflannel network create wiki --internal"';

test.for([
  ['wiki/app@a proxy', 'wiki/db@a wiki_default', 'add default to the networks of the service app.'],
  ['wiki/app@a wiki_default', 'wiki/db@a proxy', 'add default to the networks of the service db.'],
  ['wiki/app@a wiki_default', 'wiki/db@a wiki_back!', 'give the service app "networks: [default, back]".'],
  ['wiki/app@a proxy', 'wiki/db@b wiki_default', NEW_INTERNAL],
  ['wiki/app@a wiki_default', 'wiki/db@b proxy', NEW_INTERNAL],
  ['shop/app@a proxy', 'wiki/db@a wiki_default', 'create wiki-db-shop-app --internal"'],
  ['job@a bridge', 'wiki/db@a proxy', 'On a, run "docker network connect wiki-db-job job".'],
  ['job@a host', 'wiki/db@a proxy', 'recreate job without "--network host", and run'],
] as const)('%s is connected to %s without the network of another application', ([client, server, words]) => {
  const fix = advice(client, server, BLOG);
  expect(fix).toContain(words);
  expect(fix).not.toContain('proxy');
});

test.for([
  [
    'wiki/app@a data',
    'wiki/db@b wiki_default',
    'on b, add "networks: {default: {name: data, external: true}}"',
  ],
  ['wiki/app@a 2024', 'wiki/db@b wiki_default', "{name: '2024',"],
  ['wiki/app@a data', 'wiki/db@b wiki_back', 'add data to the networks of the service db'],
  ['wiki/app@a data', 'wiki/db@b host', 'remove network_mode, give the service db "networks: [data]"'],
  ['wiki/app@a wiki_default', 'wiki/db@b data!', '"networks: [default, data]"'],
  [
    'wiki/app@a tsflannel',
    'wiki/db@b wiki_default',
    /^Run "tsflannel docker-opts --apply" on b.*name: tsflannel/,
  ],
  ['wiki/app@a wiki_default', 'wiki/db@b wiki_default', /create wiki" .*{name: wiki, .* on a, /],
] as const)('%s and %s get a network that only their project is on', ([client, server, words]) => {
  expect(advice(client, server)).toMatch(words);
});

test.for([
  ['wiki/app@a tsflannel', 'wiki/db@b tsflannel_x'],
  ['wiki/app@a apps~', 'wiki/db@a wiki_default~'],
  ['wiki/app@a apps~', 'wiki/db@b data'],
  ['wiki/app@a wiki_default~', 'wiki/db@b wiki_default~'],
] as const)('%s and %s keep their default routes', ([client, server]) => {
  expect(advice(client, server)).toContain(NEW_INTERNAL);
});

test.for([
  ['bridge', '"networks: [default, wiki]"'],
  ['none', '"networks: [wiki]"'],
] as const)('a service with the network mode %s has the internet as before', ([mode, words]) => {
  expect(advice('wiki/app@a proxy', `wiki/db@b ${mode}`, BLOG)).toContain(words);
});

test("a client is not let onto the network of the server's database", () => {
  const fix = advice('shop/app@a proxy', 'wiki/app@b data', 'wiki/db@b data', BLOG);
  expect(fix).toMatch(/create wiki-app-shop-app .*For project wiki, .*For project shop, /);
});

test('a new network does not get the name of one in use', () => {
  expect(advice('wiki/app@a proxy', 'wiki/db@b wiki_default', BLOG, 'job@a wiki')).toContain(
    'create wiki-2 ',
  );
});

test('a host that is on the shared network is not told to join it', () => {
  expect(advice('wiki/app@a tsflannel', 'wiki/db@b wiki_default', 'wiki/job@b tsflannel')).not.toContain(
    'docker-opts',
  );
});

test('a local network with the name of a named one is to be removed', () => {
  const server = container('db@b shop');
  const twin: Container = { ...server, networks: [{ ...network('shop'), kind: 'local' }] };
  expect(separated(container('web@a shop'), twin, []).fix).toContain('"docker network rm shop"');
});

test('a container without any network is to be recreated', () => {
  expect(outsideCluster(container('media/torrent@a'), [], []).fix).toMatch(/^Recreate media-torrent on a/);
});

test('without a client, a database is not moved to the network of a proxy either', () => {
  const [db, app] = [container('wiki/db@a wiki_default'), container('wiki/app@a proxy')];
  expect(outsideCluster(db, [app], [db, app, container(BLOG)]).fix).not.toContain('proxy');
});

test('a client without a way out is told of the DNS server that it needs for another host', () => {
  const words =
    'wiki-db also needs "dns:" (--dns) with the address that "tsflannel network inspect wiki" shows';
  expect(advice('wiki/db@a wiki_back!', 'wiki/app@b proxy', BLOG)).toContain(words);
  expect(advice('wiki/app@b proxy', 'wiki/db@a wiki_back!', BLOG)).not.toContain('dns');
});

describe('a plain container on the default bridge', () => {
  const SHORT = /^Start db on b with "--network tsflannel"/;

  test('gets only the shared network if nobody but its partner is on that', () => {
    for (const fix of [advice('web@a tsflannel', 'db@b bridge'), advice('db@b bridge', 'web@a tsflannel')]) {
      expect(fix).toMatch(SHORT);
      expect(fix).toContain('"tsflannel docker-opts --apply"');
      expect(fix).not.toContain('network create');
    }
  });

  test('is told who else reaches it there, and how to avoid that', () => {
    const fix = advice('web@a tsflannel', 'db@b bridge', 'blog/app@b tsflannel');
    expect(fix).toMatch(SHORT);
    expect(fix).toMatch(/All containers on that network then reach db.*network create db-web --internal/);
    expect(fix).not.toContain('docker-opts');
  });

  test('gets the shared network without a client only if that is in use', () => {
    const db = container('db@b bridge');
    expect(outsideCluster(db, [], [db, container('web@a tsflannel')]).fix).toMatch(SHORT);
    expect(outsideCluster(db, [], [db, container('web@a tsflannel')]).fix).toContain('then reach db');
    expect(outsideCluster(db, [], [db, container(BLOG)]).fix).not.toMatch(SHORT);
  });

  test.for([
    ['blog/app@a tsflannel', 'wiki/db@b bridge'],
    ['blog/app@a tsflannel', 'wiki/db@b wiki_default'],
    ['web@a tsflannel', 'db@b bridge back_end'],
    ['web@a shop', 'db@b bridge'],
  ] as const)('is not what %s and %s are taken for', ([client, server]) => {
    expect(advice(client, server)).not.toMatch(/--network tsflannel|connect tsflannel/);
  });
});

describe('plain Compose on several hosts', () => {
  const [APP, DB] = ['wiki/app@a wiki_default', 'wiki/db@b wiki_default'];

  test.for([
    [[], 'a b=db'],
    [
      ['wiki/cache@b wiki_default', 'wiki/search@c wiki_default', 'blog/db@c blog_default'],
      'a b=cache,db c=search',
    ],
    [['wiki/app@b wiki_default'], 'a=app b=app,db'],
  ] as const)('beside %j first gets "spread %s", which moves no service', ([others, words]) => {
    expect(advice(APP, DB, ...others)).toMatch(new RegExp(`^Run "tsflannel spread ${words}" `));
  });

  test('gets that line without a client too', () => {
    const all = [container(DB), container(APP)] as const;
    expect(outsideCluster(all[0], [], all).fix).toMatch(/^Run "tsflannel spread a b=db" /);
  });

  test('keeps a service that is restarting where it is', () => {
    const all = [
      container(APP),
      container(DB),
      { ...container('wiki/cache@b wiki_default'), state: 'restarting' },
    ] as const;
    expect(outsideCluster(all[1], [all[0]], all).fix).toMatch(/^Run "tsflannel spread a b=cache,db" /);
  });

  test('gets no line that would merge two copies of a service', () => {
    expect(advice(APP, DB, 'wiki/cache@a wiki_default', 'wiki/cache@b wiki_default')).toMatch(
      /^Several .* cache /,
    );
    expect(advice(APP, DB, 'wiki/db@a wiki_default')).toMatch(
      /^Several hosts run their own db \(a, b\)\..*"tsflannel spread" /,
    );
  });

  test.for([
    ['blog/app@a blog_default', DB],
    ['wiki/app@b wiki_front', DB],
    ['wiki/app@a wiki_default~', 'wiki/db@b wiki_default~'],
    ['wiki/app@a host', DB],
  ] as const)('is not what %s and %s are taken for', ([client, server]) => {
    expect(advice(client, server)).not.toContain('spread');
  });
});

describe("with Docker's nftables backend on one host", () => {
  function adviceWithNftables(client: string, server: string): string {
    const pair = [container(client), { ...container(server), usesNftablesBackend: true }] as const;
    return separated(...pair, [...pair, container(BLOG)]).fix;
  }

  test.for([
    ['wiki/app@a proxy', 'wiki/db@b wiki_default', 'create zz-wiki" '],
    ['wiki/app@a wiki_default', 'wiki/db@b data!', 'create zz-wiki --egress internet" '],
    ['wiki/app@a apps~', 'wiki/db@b bridge', '"networks: [default, zz-wiki]"'],
    ['wiki/app@a wiki_default', 'wiki/db@b wiki_default', 'create wiki" '],
  ] as const)(
    '%s and %s get no internal network, and keep their default routes',
    ([client, server, words]) => {
      expect(adviceWithNftables(client, server)).toContain(words);
    },
  );

  test('the advice names the container that gains the internet', () => {
    expect(adviceWithNftables('wiki/app@a proxy', 'wiki/db@b wiki_back!')).toContain(
      'It gives wiki-db access to the internet.',
    );
    expect(adviceWithNftables('wiki/app@a proxy', 'wiki/db@b wiki_default')).not.toContain('internet');
  });
});
