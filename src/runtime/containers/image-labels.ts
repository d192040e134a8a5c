/**
 * Finds the labels that a container has only from its image. Docker merges both kinds, but an image's author must not
 * decide which project a container belongs to, or who may connect to it.
 */
import { ALLOW_FROM_LABEL } from '../../config/domain.ts';
import { ExpiringMap } from '../../lib/collections/expiring-map.ts';
import { Fields, text, unlessMalformed } from '../../lib/text/strict-json.ts';
import { type EngineClient, EngineError } from '../engine/engine-client.ts';
import { containerLabels, optionalField, plainObject, section } from '../engine/engine-fields.ts';
import { COMPOSE_PROJECT, type EngineContainer } from './containers.ts';
import { hasLabelsOfBuild } from './init-containers.ts';
import type { LabelVerdict, LabelVerdicts } from './label-verdicts.ts';

type Labels = EngineContainer['labels'];

const COMPOSE_PREFIX = 'com.docker.compose.';
const IMAGE_ID = text(/^(sha256:)?[0-9a-f]{64}$/);
const CACHED_MS = 3_600_000;
const CACHED_IMAGES_MAX = 1_024;

/** The id of the image in a container's inspection. */
export function imageIdOf(inspection: unknown): string | undefined {
  return unlessMalformed(() => new Fields(inspection).get('Image', IMAGE_ID));
}

export class ImageLabels {
  readonly #client: Pick<EngineClient, 'get'>;
  readonly #verdicts: LabelVerdicts | undefined;
  readonly #byImage = new ExpiringMap<string, Labels>(CACHED_MS, CACHED_IMAGES_MAX);

  /** Without `verdicts`, a container whose image is gone counts as never seen. */
  constructor(client: Pick<EngineClient, 'get'>, verdicts?: LabelVerdicts) {
    this.#client = client;
    this.#verdicts = verdicts;
  }

  /** The container with its `inheritedLabels`. Throws EngineError if Docker does not respond. */
  async addTo(container: EngineContainer, imageId: string | undefined): Promise<EngineContainer> {
    const { labels } = container;
    if (imageId === undefined || !(COMPOSE_PROJECT in labels || ALLOW_FROM_LABEL in labels)) return container;
    const ofImage = this.#byImage.get(imageId) ?? (await this.#read(imageId));
    if (ofImage !== null) this.#byImage.set(imageId, ofImage);
    const byImage = ofImage && verdictOn(labels, ofImage);
    return withVerdict(container, (await this.#verdicts?.decide(container, byImage)) ?? byImage);
  }

  /** The labels of an image; null if Docker has deleted it, or lost its content, while its containers remain. */
  async #read(imageId: string): Promise<Labels | null> {
    const parse = (value: unknown): Labels =>
      containerLabels(optionalField(section(new Fields(value), 'Config'), 'Labels', plainObject) ?? {});
    try {
      return await this.#client.get(`/images/${imageId}/json`, parse);
    } catch (error) {
      if (error instanceof EngineError && error.status !== null) return null;
      throw error;
    }
  }
}

function verdictOn(labels: Labels, ofImage: Labels): LabelVerdict {
  const isInherited = (key: string): boolean => labels[key] === ofImage[key];
  return {
    inheritsProject:
      COMPOSE_PROJECT in labels && !hasLabelsOfBuild(labels) && composeKeys(labels).every(isInherited),
    ...(ALLOW_FROM_LABEL in labels && { inheritsAllowFrom: isInherited(ALLOW_FROM_LABEL) }),
  };
}

/** Applies a verdict. In doubt the project counts, because the container must keep working, and allow-from does not. */
function withVerdict(container: EngineContainer, verdict: LabelVerdict | null): EngineContainer {
  const isInDoubt = ALLOW_FROM_LABEL in container.labels && verdict?.inheritsAllowFrom === undefined;
  const inheritedLabels = [
    ...(verdict?.inheritsProject ? composeKeys(container.labels) : []),
    ...(verdict?.inheritsAllowFrom || isInDoubt ? [ALLOW_FROM_LABEL] : []),
  ];
  if (inheritedLabels.length === 0) return container;
  return { ...container, inheritedLabels, ...(isInDoubt && { isImageGone: true }) };
}

function composeKeys(labels: Labels): readonly string[] {
  return Object.keys(labels).filter((key) => key.startsWith(COMPOSE_PREFIX));
}

/**
 * The container without Compose's labels if it has all of them from its image. Compose gives each container labels that
 * its image cannot have, such as that image's id.
 */
export function withoutInheritedProject(container: EngineContainer): EngineContainer {
  const { labels, inheritedLabels = [] } = container;
  if (!inheritedLabels.includes(COMPOSE_PROJECT)) return container;
  const ofCompose = composeKeys(labels);
  if (!ofCompose.every((key) => inheritedLabels.includes(key))) return container;
  const others = Object.entries(labels).filter(([key]) => !ofCompose.includes(key));
  return { ...container, labels: Object.fromEntries(others), hasIgnoredProject: true };
}
