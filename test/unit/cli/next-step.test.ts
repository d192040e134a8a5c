import { expect, test } from 'vitest';
import { nextStepText } from '../../../src/cli/setup/next-step.ts';
import { PODMAN } from '../../../src/runtime/podman.ts';
import { DOCKER, DOCKER_SNAP } from '../../../src/runtime/runtimes.ts';

const NETWORK = 'tsflannel docker-opts --apply';

test.each([
  [
    'Docker under systemd',
    DOCKER,
    true,
    [
      'tsflannel docker-opts --format dropin --apply',
      'systemctl daemon-reload && systemctl restart docker',
      NETWORK,
    ],
  ],
  ['Docker without systemd', DOCKER, false, ['opts=$(tsflannel docker-opts) && dockerd $opts', NETWORK]],
  ['the Docker snap', DOCKER_SNAP, true, ['tsflannel docker-opts --format json', NETWORK]],
  ['Podman', PODMAN, false, [NETWORK]],
  ['no runtime', null, true, ['tsflannel docker-opts --format cni --apply']],
])('a host with %s is offered only the commands that work there', (_, runtime, hasSystemd, commands) => {
  expect(nextStepText(runtime, hasSystemd).match(/(?<=^ {2}).*/gm)).toEqual(commands);
});
