import { expect, test } from 'vitest';
import { useFakeHost } from '../../support/cli-harness.ts';

const { agent, text, json } = useFakeHost();

test.each([
  [{ role: 'learner' }, 'auto'],
  [{ role: 'learner', binding: true }, 'learner'],
  [{ role: 'learner', binding: true, ephemeral: true }, 'learner, ephemeral'],
  [{ role: 'voter' }, 'voter'],
] as const)('token ls shows the role of %j as "%s", and its JSON is unchanged', async (terms, shown) => {
  const entry = { id: 'abc', expiresAt: '2100-01-01T00:00:00Z', usesLeft: null, ...terms };
  await agent({ tokenList: async () => ({ data: [entry], staleMs: 0 }) });
  expect(await text('token ls')).toContain(`\nabc  ${shown}  `);
  expect(await json('token ls')).toEqual([entry]);
});
