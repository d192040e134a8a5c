import { expect, test } from 'vitest';
import { FEATURE_LEVEL } from '../../../src/cluster/state/command.ts';
import { SETTING_LEVELS } from '../../../src/config/setting-levels.ts';

// No host would support such a setting, so `config set` would ask for a newer version than exists.
test('no setting needs a level above FEATURE_LEVEL', () => {
  expect(Object.entries(SETTING_LEVELS).filter(([, level]) => level > FEATURE_LEVEL)).toEqual([]);
});
