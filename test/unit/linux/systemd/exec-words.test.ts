import { expect, it } from 'vitest';
import { shellTokensOf, unquoted, wordsOf } from '../../../../src/linux/systemd/exec-words.ts';

it('splits at spaces outside quotes, and resolves escaped quotes', () => {
  const words = wordsOf(String.raw`dockerd --label="a \"b\" c" 'x;y' a|b`);
  expect(words.map(unquoted)).toEqual(['dockerd', '--label=a "b" c', 'x;y', 'a|b']);
});

it("separates a shell's operators, except in quotes", () => {
  expect(shellTokensOf(`a 'x;y';b||c|d`)).toEqual(['a', "'x;y'", ';', 'b', '||', 'c', '|', 'd']);
});
