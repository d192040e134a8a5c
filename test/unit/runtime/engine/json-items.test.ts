import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { type JsonItem, jsonItems } from '../../../../src/runtime/engine/json-items.ts';

async function split(text: string, chunkBytes: number, itemBytesMax = 1 << 20): Promise<JsonItem[]> {
  const [bytes, chunks, items] = [Buffer.from(text), [] as Buffer[], [] as JsonItem[]];
  for (let at = 0; at < bytes.length; at += chunkBytes) chunks.push(bytes.subarray(at, at + chunkBytes));
  for await (const item of jsonItems(chunks, itemBytesMax)) items.push(item);
  return items;
}

test('the streaming JSON parser finds the items of any array, at any chunk boundaries', async () => {
  await fc.assert(
    fc.property(fc.array(fc.jsonValue()), fc.integer({ min: 1, max: 40 }), async (values, size) => {
      const items = await split(`${JSON.stringify(values, null, size % 2)}\n`, size);
      expect(JSON.stringify(items.map(({ text }) => JSON.parse(text)))).toBe(JSON.stringify(values));
    }),
  );
});

test('the streaming JSON parser truncates a long item and continues with the next', async () => {
  expect(await split('["a,]\\"bcdef",12]', 3, 4)).toEqual([
    { text: '"a,]', isCut: true },
    { text: '12', isCut: false },
  ]);
});

test.each(['', '{}', '[1', '[1][2]', '["]'])('the streaming JSON parser rejects %j', async (text) => {
  await expect(split(text, 2)).rejects.toThrow('JSON array');
});
