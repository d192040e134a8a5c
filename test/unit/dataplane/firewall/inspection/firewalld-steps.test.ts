import { expect, test } from 'vitest';
import { dockerZoneBridges } from '../../../../../src/dataplane/firewall/inspection/firewalld-steps.ts';

test.each([
  ['1.3', 'goto filter_FWD_docker'],
  ['2.3', 'jump filter_FWD_docker'],
  ['2.5', 'jump filter_FWD_docker_dispatch_stage2'],
])("the bridges in Docker's zone are found in the rules of firewalld %s", (_, verdict) => {
  const rules = [`iifname "tsfl0" ${verdict}`, `iifname "eth0" ${verdict.replace('docker', 'public')}`];
  const chain = { family: 'inet', table: 'firewalld', name: 'dispatch', hook: null, policy: null, rules };
  expect(dockerZoneBridges([chain])).toEqual(['tsfl0']);
});
