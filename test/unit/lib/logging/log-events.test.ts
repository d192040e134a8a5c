/** docs/reference/logs.md names every event that the sources log, and no other. */
import { readdirSync, readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { expect, test } from 'vitest';

const root = fileURLToPath(new URL('../../../../', import.meta.url));
const document = readFileSync(`${root}docs/reference/logs.md`, 'utf8');

/** Matches a call that logs an event, directly or through a helper. Captures its name, or both names of a `? :`. */
const EVENT =
  /(?:(?:\b[lL]og\.(?:error|warn|info|debug)|(?:#|options\.|owner\.|(?<![\w.]))log|#warn|#report)\(\s*|reportTo\(\s*[\w.#]*log,\s*)(?:[\w ]+=== null \? '([a-z-]+)' : )?'([a-z-]+)'/g;

function eventsIn(text: string): readonly string[] {
  return [...text.matchAll(EVENT)].flatMap(([, first, second]) =>
    [first, second].filter((one) => one !== undefined),
  );
}

test('the documented list of log events matches the events in the source', () => {
  const files = ['src', 'raft'].flatMap((directory) =>
    readdirSync(root + directory, { recursive: true, encoding: 'utf8' })
      .filter((name) => name.endsWith('.ts'))
      .map((name) => `${root}${directory}/${name}`),
  );
  const used = new Set(files.flatMap((path) => eventsIn(readFileSync(path, 'utf8'))));
  const listed = [...document.matchAll(/^\| `([a-z-]+)` \| (?:error|warn|info|debug)/gm)].map(
    ([, name]) => name ?? '',
  );
  expect(listed.length).toBe(new Set(listed).size);
  expect(listed.toSorted()).toEqual([...used].sort());
});

test('the source scanner finds every form in which log events are named', () => {
  expect(
    eventsIn(`log.info('a-b', x); this.#log.warn(\n 'c'); options.log('d', {}); this.#report('e', lane);
      this.#log.info(key === null ? 'f' : 'g', x); other('h'); context.log('i'); log('l'); reportTo(
 log, 'j', 'k')`),
  ).toEqual(['a-b', 'c', 'd', 'e', 'f', 'g', 'l', 'j']);
});
