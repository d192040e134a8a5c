import { beforeEach, describe, expect, test } from 'vitest';
import type { Exec } from '../../../src/firewall/exec.ts';
import { Nftables } from '../../../src/firewall/nftables.ts';
import { FakeHost } from './fake-host.ts';

const TABLE = 'tsflannel';
const WANTED = 'table ip tsflannel {\n\tchain a {\n\t\tip saddr != 10.5.0.0/16 drop\n\t}\n}\n';

describe('an nft that spells a rule in its own way', () => {
  let host: FakeHost;
  let generation: number;
  /** A transaction of somebody else, between our write and the listing that follows it. */
  let meanwhile: (() => void) | null;
  let nftables: Nftables;

  beforeEach(() => {
    host = new FakeHost();
    host.spell = (text) => text.replaceAll(' != ', ' ne ');
    generation = 41;
    meanwhile = null;
    const exec: Exec = async (argv, input) => {
      const result = await host.exec(argv, input);
      if (argv[1] !== '-f') return result;
      generation += 1;
      if (meanwhile !== null) {
        generation += 1;
        meanwhile();
      }
      meanwhile = null;
      return result;
    };
    nftables = new Nftables(exec, 4, { generation: () => generation, lacksTable: () => false });
  });

  test('is believed, and the table is written once', async () => {
    expect(await nftables.apply(TABLE, WANTED)).toBe(true);
    expect(await nftables.apply(TABLE, WANTED)).toBe(false);
  });

  test.each([
    ['nothing', null],
    ['an empty chain', 'table ip tsflannel {\n\tchain a {\n\t}\n}\n'],
  ])('is not when somebody has left %s of it meanwhile', async (_, left) => {
    meanwhile = () => {
      host.nft = left;
    };
    expect(await nftables.apply(TABLE, WANTED)).toBe(true);
    expect(host.nft).toBe(left);
    expect(await nftables.apply(TABLE, WANTED)).toBe(true);
    expect(host.nft).toContain('drop');
    expect(await nftables.apply(TABLE, WANTED)).toBe(false);
  });
});
