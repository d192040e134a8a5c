/** The rule for which mounts hold data. */
import { expect, test } from 'vitest';
import {
  classifyMount,
  type MountClass,
  type MountFacts,
} from '../../../../src/runtime/containers/data-mounts.ts';

test.each<readonly [string, Partial<MountFacts>, MountClass]>([
  ['shop_data', {}, 'data'],
  ['shop_data', { options: { type: 'nfs' } }, 'shared'],
  ['shop_data', { options: { type: 'tmpfs' } }, 'transient'],
  ['shop_data', { target: '/run/php' }, 'transient'],
  ['shop_data', { driver: 'rclone' }, 'unknown'],
  ['/srv/shop/pg', {}, 'data'],
  ['/srv/shop/app.sqlite', { content: 'data' }, 'data'],
  ['/srv/shop/letsencrypt', { target: '/etc/letsencrypt' }, 'data'],
  ['/srv/shop/ldap', { target: '/etc/ldap/slapd.d', content: 'data' }, 'unknown'],
  ['/srv/shop', {}, 'unknown'],
  ['/run/media/disk/pg', {}, 'unknown'],
  ['/srv/shop/wiki.js', { content: 'data' }, 'unknown'],
  ['/srv/shop/mime.types', {}, 'unknown'],
  ['/srv/shop/mime.types', { content: 'text-file' }, 'configuration'],
  ['/srv/shop/conf.d', { target: '/etc/nginx/conf.d', content: 'data' }, 'configuration'],
  ['/srv/shop/init', { target: '/docker-entrypoint-initdb.d', content: 'data' }, 'configuration'],
  ['/srv/shop/seed', { target: '/docker-entrypoint-initdb.d/seed.sql.gz', content: 'data' }, 'configuration'],
  ['/etc/localtime', { content: 'data' }, 'configuration'],
])('%s with %j is of the class %s', (source, more, expected) => {
  const type = source.startsWith('/') ? 'bind' : 'volume';
  expect(classifyMount({ type, source, target: '/data', projectDirectory: '/srv/shop', ...more })).toBe(
    expected,
  );
});
