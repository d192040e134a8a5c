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
  readonly #byImage = new ExpiringMap<string, Labels>(CACHED_MS, CACHED_IMAGES_MAX);

  constructor(client: Pick<EngineClient, 'get'>) {
    this.#client = client;
  }

  /** The container with its `inheritedLabels`. Throws EngineError if Docker does not respond. */
  async addTo(container: EngineContainer, imageId: string | undefined): Promise<EngineContainer> {
    const { labels } = container;
    if (imageId === undefined || !(COMPOSE_PROJECT in labels || ALLOW_FROM_LABEL in labels)) return container;
    const ofImage = this.#byImage.get(imageId) ?? (await this.#read(imageId));
    this.#byImage.set(imageId, ofImage);
    const inheritedLabels = Object.keys(labels).filter((key) => labels[key] === ofImage[key]);
    return inheritedLabels.length === 0 ? container : { ...container, inheritedLabels };
  }

  async #read(imageId: string): Promise<Labels> {
    const parse = (value: unknown): Labels =>
      containerLabels(optionalField(section(new Fields(value), 'Config'), 'Labels', plainObject) ?? {});
    try {
      return await this.#client.get(`/images/${imageId}/json`, parse);
    } catch (error) {
      // Docker may have deleted an image, or lost its content, while its containers remain. They must keep working.
      if (error instanceof EngineError && error.status !== null) return {};
      throw error;
    }
  }
}

/**
 * The container without Compose's labels if it has all of them from its image. Compose gives each container labels that
 * its image cannot have, such as that image's id.
 */
export function withoutInheritedProject(container: EngineContainer): EngineContainer {
  const { labels, inheritedLabels = [] } = container;
  if (!inheritedLabels.includes(COMPOSE_PROJECT) || hasLabelsOfBuild(labels)) return container;
  const ofCompose = Object.keys(labels).filter((key) => key.startsWith(COMPOSE_PREFIX));
  if (!ofCompose.every((key) => inheritedLabels.includes(key))) return container;
  const others = Object.entries(labels).filter(([key]) => !ofCompose.includes(key));
  return { ...container, labels: Object.fromEntries(others), hasIgnoredProject: true };
}
