import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import type { FirewallConfig } from '../../../../../src/dataplane/firewall/rules/config.ts';
import { variantsOf } from '../../../../../src/dataplane/firewall/rules/variants.ts';
import { ENCRYPTED } from '../../../../support/samples/rulesets.ts';

/** Whether a configuration has each optional part, by the words that name the part in a message. */
const PARTS: Readonly<Record<string, (config: FirewallConfig) => boolean>> = {
  'MSS clamping': ({ clamps }) => clamps.length > 0,
  AllowedSources: ({ families }) => families.some(({ allowedSources }) => allowedSources),
  'replies to probes': ({ hasProbes }) => hasProbes,
  'agent probes': ({ hasAgentProbes }) => hasAgentProbes === true,
  "other programs' bridges": ({ foreignBridges = [] }) => foreignBridges.length > 0,
};
const NAMES = Object.keys(PARTS);
const lackedBy = (config: FirewallConfig): readonly string[] =>
  NAMES.filter((name) => !PARTS[name]?.(config));

test('the first variant that a kernel accepts lacks exactly the refused parts, and names them', async () => {
  const variants = variantsOf({ ...ENCRYPTED, foreignBridges: ['virbr0'] });
  await fc.assert(
    fc.property(fc.subarray(NAMES), (refused) => {
      const accepted = variants.find(({ config }) =>
        refused.every((name) => lackedBy(config).includes(name)),
      );
      expect(accepted && lackedBy(accepted.config)).toEqual(refused);
      expect(NAMES.filter((name) => accepted?.effect?.includes(name))).toEqual(refused);
    }),
  );
});

test('parts that are not in use add no variant', () => {
  expect(variantsOf({ ...ENCRYPTED, foreignBridges: [], hasAgentProbes: false })).toHaveLength(2 ** 3);
});
