import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { errorReference } from '../../../deploy/generate/error-reference.ts';

test('docs/reference/errors.md lists every error code; "npm run docs" updates it', () => {
  const page = new URL('../../../docs/reference/errors.md', import.meta.url);
  expect(readFileSync(page, 'utf8')).toBe(errorReference());
});
