import { expect, test } from 'vitest';
import { isOfIptables, parseNftRuleset } from '../../../../../src/linux/firewall/nft/nft-chains.ts';

const TEXT = `table ip filter {
	chain FORWARD {
		type filter hook forward priority filter; policy drop;
		counter packets 0 bytes 0 jump DOCKER-USER
	}
	chain DOCKER-USER {
	}
}
table inet theirs {
	set hosts {
		type ipv4_addr
		elements = { 10.0.0.1 }
	}

	chain f {
		type filter hook forward priority -300; policy accept;
		ip daddr 10.5.0.0/16 drop
	}
}
`;

test('the nft ruleset parser returns the chains of all tables with hook, policy and rules', () => {
  const chains = parseNftRuleset(TEXT);
  expect(chains.map(({ family, table, name, hook, policy }) => [family, table, name, hook, policy])).toEqual([
    ['ip', 'filter', 'FORWARD', 'forward', 'drop'],
    ['ip', 'filter', 'DOCKER-USER', null, null],
    ['inet', 'theirs', 'f', 'forward', 'accept'],
  ]);
  expect(chains.at(-1)?.rules).toEqual(['ip daddr 10.5.0.0/16 drop']);
  expect(chains.map(isOfIptables)).toEqual([true, false, false]);
});

test('the nft ruleset parser returns nothing for invalid input, and every rule of a large ruleset', () => {
  expect(parseNftRuleset('Error: syntax\n}\nchain x\n')).toEqual([]);
  const chain = `chain c {\n${'drop\n'.repeat(300)}}\n`;
  const chains = parseNftRuleset(`table ip t {\n${chain.repeat(1_100)}}\n`);
  expect([chains.length, chains[0]?.rules.length]).toEqual([1_100, 300]);
});
