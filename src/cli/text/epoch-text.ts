/** Says what `recover` and `snapshot restore` interrupt, and what they keep. */
import type { EpochEffects } from '../../cluster/epoch-effects.ts';
import { shortList } from '../../lib/errors.ts';

export function effectSentences({
  rejoining,
  cutNetworks,
  cutPorts,
  drained,
  learners,
}: EpochEffects): readonly string[] {
  const sentences: string[] = [];
  if (rejoining.length > 0)
    sentences.push(
      `The DNS names and service replicas of each other host are missing until it joins again: ${shortList(rejoining)}.`,
    );
  if (cutNetworks.length > 0)
    sentences.push(
      `On enforced networks, traffic to and from each other host is cut until it joins again: ${cutNetworks.join(', ')}.`,
    );
  if (cutPorts.length > 0)
    sentences.push(
      `These ports are not forwarded from or to another host until it joins again: ${shortList(cutPorts)}.`,
    );
  if (drained.length > 0)
    sentences.push(`These hosts stay drained until "tsflannel member resume": ${shortList(drained)}.`);
  if (learners.length > 0)
    sentences.push(`These hosts stay learners until "tsflannel member promote": ${shortList(learners)}.`);
  if (drained.length + learners.length > 0)
    sentences.push('For that, keep this host running as a voter until they have joined.');
  return sentences;
}
