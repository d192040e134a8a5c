/** Problems of the two hosts between which `spread --data-from` moves a service. */
import { defineForRaft, list } from './definition.ts';

export const MOVE_PROBLEMS = {
  'move-unfinished': defineForRaft({
    title: 'Move of a service to this host has not finished',
    severity: 'warning',
    isAdvisory: true,
    check: 'D24',
    examples: [false, true].map((isCancelled) => ({
      project: 'shop',
      services: ['db'] as readonly string[],
      host: 'host-a',
      command: 'tsflannel spread host-a host-b=db --data-from root@host-a',
      isCancelled,
    })),
    text: ({ project, services, host, isCancelled }) =>
      `The move of ${list(services)} of project ${project} from ${host} ${isCancelled ? 'has failed, and its partial copy takes space on this host' : 'has not finished, so it may be down'}.`,
    fix: ({ command }) =>
      `Unless it is still running, run "${command}" in the project's directory. To give the move up, see "If a move fails" in docs/guides/moving.md.`,
  }),
  'service-moved-away': defineForRaft({
    title: 'Service has moved away, and this host has not followed',
    severity: 'warning',
    isAdvisory: true,
    check: 'D24',
    examples: [
      {
        project: 'shop',
        services: ['db'] as readonly string[],
        hosts: ['host-b'] as readonly string[],
        containers: ['shop-web-1'] as readonly string[],
      },
    ],
    containers: ({ containers }) => containers,
    text: ({ project, services, hosts }) =>
      `Service ${list(services)} of project ${project} has moved to ${list(hosts)}, but this host lacks the new placement. Compose fails here, so that it does not start the old data.`,
    fix: ({ hosts }) =>
      `In the project's directory, run the "tsflannel spread" command that the move has printed on ${list(hosts)}: the same placement, with --yes instead of --data-from, or --leave if it no longer names this host.`,
  }),
};
