/** Problems of the bridges that runtimes create in this host's subnet. */
import { commandWord, define, list } from './definition.ts';
import type { RuntimeTerms } from './runtime-terms.ts';

/** The commands that remove the network `tsflannel` permanently. A running agent would recreate Podman's. */
export function networkRemoval({ name, cli }: Pick<RuntimeTerms, 'name' | 'cli'>): string {
  const remove = `"${cli} network rm tsflannel"`;
  return name === 'Docker' ? remove : `"tsflannel down" and ${remove}, then start the agent again`;
}

export const BRIDGE_PROBLEMS = {
  'subnet-on-several-bridges': define({
    title: "Several bridges have the host's subnet",
    severity: 'error',
    check: 'D16',
    examples: [
      { bridges: ['cni0', 'tsfl0'] as readonly string[], subnets: ['10.5.1.0/24'] as readonly string[] },
    ],
    text: ({ bridges, subnets }) =>
      `Several bridges have this host's subnet ${subnets.join(' and ')}: ${list(bridges)}. Their containers get the same addresses, and only one bridge is reachable.`,
    fix: (_, runtime) =>
      `Keep one. Remove tsfl0 with ${networkRemoval(runtime)}. For docker0, see "Switching" in docs/guides/docker.md. For a CNI bridge, remove its pods and its configuration, and run "ip link delete BRIDGE".`,
  }),
  'bridge-on-former-subnet': define({
    title: 'CNI bridge has a former subnet',
    severity: 'warning',
    check: 'D16',
    examples: [
      {
        bridge: 'cni0',
        ranges: ['10.5.1.0/24'] as readonly string[],
        subnets: ['10.6.1.0/24'] as readonly string[],
        isDraining: true,
      },
    ],
    text: ({ bridge, ranges, subnets, isDraining }) =>
      `The bridge ${bridge} has ${ranges.join(' and ')}, but this host's subnet is now ${subnets.join(' and ')}, so ${isDraining ? 'the former subnet cannot be released' : 'other hosts do not reach its pods'}.`,
    fix: ({ bridge }) =>
      `Replace its CNI configuration with the output of "tsflannel docker-opts --format cni". Then remove its pods, run "ip link delete ${commandWord(bridge, 'BRIDGE')}", and start them again.`,
  }),
};
