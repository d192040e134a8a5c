import { expect, test } from 'vitest';
import { examine } from '../../../../src/diagnose/doctor/checks.ts';
import { engine, healthy } from '../../../support/samples/doctor.ts';

test.each([
  { docker: false, agent: false, notes: [expect.stringMatching(/docker0.*TSFLANNEL_IP_MASQ=true/)] },
  { docker: true, agent: false, notes: undefined },
  { docker: false, agent: true, notes: undefined },
])(
  'doctor notes a missing masquerade, and passes (Docker: $docker, agent: $agent)',
  ({ docker, agent, notes }) => {
    const options = { 'com.docker.network.bridge.enable_ip_masquerade': String(docker) };
    const networks = engine.networks.map((network) => ({ ...network, options }));
    const results = examine({
      ...healthy,
      options: { ...healthy.options, ipMasq: agent },
      engine: { value: { ...engine, networks } },
    });
    const firewall = results.find(({ code }) => code === 'D04');
    expect([firewall?.state, firewall?.notes]).toEqual(['ok', notes]);
  },
);
