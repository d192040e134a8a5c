/** Finds the images and containers of this host that are older than their files, which Compose does not notice. */
import { isAbsolute } from 'node:path';
import { EXIT, TsflannelError } from '../../../lib/errors.ts';
import type { Environment } from '../../options.ts';
import type { ComposeContainer, Docker } from '../host/docker.ts';
import { REFRESHING_POLICY } from '../move/images.ts';
import { buildersOf } from '../project/override.ts';
import { localServices, type PlacedService, type Placement } from '../project/placement.ts';
import { imageOf, keysOf } from '../project/project.ts';
import type { Ledger } from './files/ledger.ts';
import type { Item, Tree } from './files/tree.ts';
import { contextsOf, covers, digestOf, type Usage } from './files/usage.ts';

export interface FreshnessInput {
  readonly docker: Pick<Docker, 'image' | 'compose'>;
  readonly placement: Placement;
  readonly tree: Tree;
  readonly usage: Usage;
  readonly ledger: Ledger;
  /** The paths that are yet to be copied. */
  readonly pending: () => readonly string[];
}

export class Freshness {
  readonly #input: FreshnessInput;
  readonly #imageIds = new Map<string, Promise<string | undefined>>();

  constructor(input: FreshnessInput) {
    this.#input = input;
  }

  async hasImage(service: PlacedService): Promise<boolean> {
    return (await this.#imageId(service)) !== undefined;
  }

  /** Whether a service's image is to be built, because it is not the one that was built last, or what it is built from has changed. */
  async needsBuild(service: PlacedService): Promise<boolean> {
    const { placement, usage, ledger, pending } = this.#input;
    for (const builder of buildersOf(placement, service)) {
      const roots = await usage.contexts(builder);
      const built = ledger.current.builds.find((each) => each.service === builder.key);
      if (built === undefined || built.image !== (await this.#imageId(builder))) return true;
      if (
        pending().some((path) => covers(roots, path)) ||
        built.digest !== (await this.#buildDigest(builder))
      )
        return true;
    }
    return false;
  }

  /**
   * Pulls and builds the images of the local services, and returns whether it has run Compose. It pulls nothing for the
   * `moving` services, which get the image of their old container.
   */
  async fetch(variables: Environment, moving: readonly string[]): Promise<boolean> {
    const { placement, ledger } = this.#input;
    const services = localServices(placement);
    const isRefreshed = ({ image, pull_policy = '' }: PlacedService): boolean =>
      image !== undefined && REFRESHING_POLICY.test(pull_policy);
    const pulled: PlacedService[] = [];
    for (const service of services.filter(({ key }) => !moving.includes(key))) {
      const isPullable = buildersOf(placement, service).length === 0 && service.pull_policy !== 'never';
      if (isRefreshed(service) || (isPullable && !(await this.hasImage(service)))) pulled.push(service);
    }
    if (pulled.length > 0) await this.#compose(['pull', '--', ...keysOf(pulled)], variables);

    const digests = new Map<PlacedService, string>();
    for (const service of services) {
      if (isRefreshed(service) && (await this.hasImage(service))) continue;
      const builders = buildersOf(placement, service);
      const isForced = service.pull_policy === 'build' || builders.some((each) => this.#isUntracked(each));
      if (isForced || (await this.needsBuild(service)))
        for (const builder of builders) digests.set(builder, await this.#buildDigest(builder));
    }
    if (digests.size > 0) {
      const keys = keysOf([...digests.keys()]);
      await this.#compose(['build', '--', ...keys], variables);
      const builds = ledger.current.builds.filter(({ service }) => !keys.includes(service));
      for (const [builder, digest] of digests)
        builds.push({ service: builder.key, digest, image: (await this.#imageId(builder)) ?? '' });
      await ledger.save({ builds });
    }
    for (const service of services.filter(({ key }) => !moving.includes(key)))
      if (!(await this.hasImage(service))) {
        const text = `The image ${imageOf(placement, service)} of ${service.key} is missing.`;
        throw TsflannelError.of(
          'compose-failed',
          EXIT.failed,
          text,
          'Pull, build or load it, then run the command again.',
        );
      }
    return pulled.length + digests.size > 0;
  }

  /** Whether a file that a service mounts has changed since one of its running containers was started, or is about to. */
  async hasOldFiles(service: PlacedService, containers: readonly ComposeContainer[]): Promise<boolean> {
    const { usage, ledger, pending } = this.#input;
    const running = containers.filter(({ state }) => state !== 'stopped');
    if (running.length === 0) return false;
    const roots = await usage.mounts(service);
    if (pending().some((path) => covers(roots, path))) return true;
    const items = await usage.list(roots);
    return running.some(({ name, startedAt }) => {
      const start = ledger.current.starts.find(
        (each) => each.container === name && each.startedAt === startedAt,
      );
      // For a container that something else has started, only the times tell.
      if (start === undefined) return items.some(({ changedAtMs }) => changedAtMs > Date.parse(startedAt));
      return start.digest !== this.#mountDigest(service, items);
    });
  }

  /** A value that changes with the files that a service mounts. */
  async mountDigest(service: PlacedService): Promise<string> {
    const { usage } = this.#input;
    return this.#mountDigest(service, await usage.list(await usage.mounts(service)));
  }

  #mountDigest({ configs }: PlacedService, items: readonly Item[]): string {
    const used = this.#input.placement.configs.filter(({ key }) =>
      configs.some(({ source }) => source === key),
    );
    return digestOf(
      items,
      used.map(({ content }) => content),
    );
  }

  async #buildDigest(builder: PlacedService): Promise<string> {
    const { usage } = this.#input;
    return digestOf(await usage.list(await usage.contexts(builder)), builder.build?.settings);
  }

  #imageId(service: PlacedService): Promise<string | undefined> {
    const { docker, placement } = this.#input;
    return this.#imageIds.getOrInsertComputed(
      imageOf(placement, service),
      async (name) => (await docker.image(name))?.id,
    );
  }

  async #compose(words: readonly string[], variables: Environment): Promise<void> {
    await this.#input.docker.compose(words, variables);
    this.#imageIds.clear();
  }

  /** Whether a build reads something whose changes are not seen here, so that only Docker's cache can tell. */
  #isUntracked({ build }: PlacedService): boolean {
    const { tree, usage } = this.#input;
    return (build === undefined ? [] : contextsOf(build)).some((context) => {
      if (!isAbsolute(context)) return !/^(service|docker-image):/.test(context);
      const path = tree.inside(context);
      return path === undefined || usage.isExcluded(path);
    });
  }
}
