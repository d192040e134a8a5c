import { expect, test } from 'vitest';
import { readIpsecPolicies } from '../../../src/linux/netlink/routing/ipsec-policies.ts';
import { inNamespace } from '../../support/lab/in-namespace.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { useLab } from '../../support/lab/use-lab.ts';

let host: Namespace;

useLab(async (lab) => {
  host = await lab.namespace('a');
});

test('lists the IPsec policies for IPv4 that have a template', async () => {
  const read = () => inNamespace(host.netns, readIpsecPolicies);
  expect(await read()).toEqual([]);
  const template = 'tmpl src 192.0.2.1 dst 192.0.2.2 proto esp reqid 11 mode tunnel';
  await host.ip(`xfrm policy add src 10.5.1.0/24 dst 10.5.2.0/25 dir out ${template}`);
  await host.ip(`xfrm policy add src fd05:1::/64 dst fd05:2::/64 dir out ${template}`);
  await host.ip('xfrm policy add src 10.5.1.0/24 dst 10.5.3.0/24 dir out');
  expect(await read()).toEqual([{ src: '10.5.1.0/24', dst: '10.5.2.0/25', requestId: 11 }]);
});
