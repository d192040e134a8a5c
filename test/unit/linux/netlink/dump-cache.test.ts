import { describe, expect, test } from 'vitest';
import { DumpCache } from '../../../../src/linux/netlink/dump-cache.ts';

/**
 * Runs a dump in which each letter is an entry and a dot ends the list. Returns the list, and the datagrams that were
 * decoded.
 */
function list(cache: DumpCache<string>, datagrams: readonly string[]): [readonly string[], string[]] {
  const read: string[] = [];
  cache.begin();
  for (const text of datagrams) {
    const datagram = Buffer.from(text);
    const known = cache.find(datagram);
    expect(known === null || known.isLast === text.endsWith('.')).toBe(true);
    if (known !== null) continue;
    read.push(text);
    cache.add(datagram, [...text.replace('.', '')], text.endsWith('.'));
    // The socket reuses its buffer.
    datagram.fill(0);
  }
  return [cache.end(), read];
}

describe('a cached netlink dump', () => {
  test('is the same object as long as nothing has changed, and is not decoded again', () => {
    const cache = new DumpCache<string>(7);
    const [first, readFirst] = list(cache, ['abc', 'def', '.']);
    expect([first, readFirst]).toEqual([[...'abcdef'], ['abc', 'def', '.']]);
    const [second, readSecond] = list(cache, ['abc', 'def', '.']);
    expect(second).toBe(first);
    expect(readSecond).toEqual([]);
  });

  test.each([
    ['one changed entry', ['abc', 'dxf', '.'], 'abcdxf', ['dxf']],
    ['one entry fewer', ['abd', 'ef', '.'], 'abdef', ['abd', 'ef']],
    ['one datagram fewer', ['abc', '.'], 'abc', ['.']],
    ['one more datagram', ['abc', 'def', 'g', '.'], 'abcdefg', ['g', '.']],
    ['an empty dump', ['.'], '', ['.']],
  ])('%s: only the differences are decoded', (_, datagrams, entries, expected) => {
    const cache = new DumpCache<string>(7);
    const [before] = list(cache, ['abc', 'def', '.']);
    const [after, read] = list(cache, datagrams);
    expect(after).toEqual([...entries]);
    expect(read).toEqual(expected);
    expect(after).not.toBe(before);
    expect(list(cache, datagrams)).toEqual([after, []]);
  });

  test('is unchanged if a later dump is interrupted', () => {
    const cache = new DumpCache<string>(7);
    const [before] = list(cache, ['abc', 'def', '.']);
    cache.begin();
    cache.add(Buffer.from('xyz'), [...'xyz'], false);
    expect(list(cache, ['abc', 'def', '.'])[0]).toBe(before);
  });
});
