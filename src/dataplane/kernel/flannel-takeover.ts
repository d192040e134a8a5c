/**
 * Removes flannel's routes from a host that is taken over (`--adopt-flannel`), without losing packets. Each route is deleted
 * once tsflannel's route to the same subnet is installed. Routes to hosts that are gone are deleted last; they would
 * divert the packets of the next host that gets the subnet.
 */
import type { Cidr } from '../../lib/net/cidr.ts';
import type { ActualRoute, Kernel } from '../../linux/kernel.ts';
import type { SurveyedRoutes, Takeover } from './reconciler.ts';

export class FlannelTakeover implements Takeover {
  readonly #kernel: Kernel;
  readonly #isFlannelRoute: (route: ActualRoute) => boolean;
  #hasEnded = false;

  constructor(kernel: Kernel, isFlannelRoute: (route: ActualRoute) => boolean) {
    this.#kernel = kernel;
    this.#isFlannelRoute = isFlannelRoute;
  }

  get needsEntries(): boolean {
    return !this.#hasEnded;
  }

  async advance(routes: SurveyedRoutes): Promise<boolean> {
    const absent = new Set(routes.absent());
    const replaced = this.#inUse(routes).filter(({ dst }) => !absent.has(dst));
    await this.#delete(replaced.map(({ route }) => route));
    await routes.recheck(replaced.map(({ dst }) => dst));
    if (this.#hasEnded || this.#inUse(routes).length > 0 || routes.absent().length > 0) return false;
    const foreign = await Promise.all(routes.networks.map((one) => this.#kernel.foreignRoutes(one)));
    await this.#delete(foreign.flat().filter(this.#isFlannelRoute));
    this.#hasEnded = true;
    return true;
  }

  /** flannel's routes that the kernel uses in place of tsflannel's. */
  #inUse({ overrides }: SurveyedRoutes): readonly { readonly dst: Cidr; readonly route: ActualRoute }[] {
    return [...overrides].flatMap(([dst, route]) =>
      route !== null && this.#isFlannelRoute(route) ? [{ dst, route }] : [],
    );
  }

  async #delete(routes: readonly ActualRoute[]): Promise<void> {
    if (routes.length > 0) await this.#kernel.apply(routes.map((route) => ({ kind: 'route-delete', route })));
  }
}
