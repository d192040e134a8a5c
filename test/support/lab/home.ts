/**
 * A LAN behind a NAT router, as in a home. The router drops what nobody inside has asked for, and does no hairpin NAT:
 * hosts inside cannot reach each other at the public address.
 *
 *     wan ── eth0 (public address)  router  eth1 (192.168.1.1) ── lan ── hosts
 *
 * For carrier-grade NAT, plug one home into the `lan` of another.
 */
import type { Host, L2, Lab } from './lab.ts';
import type { Namespace } from './namespace.ts';

export interface HomeOptions {
  readonly wan: L2;
  /** The router's public address, in a /24. */
  readonly publicIp: string;
  /** The next hop of the router's default route. */
  readonly gateway: string;
  /** Whether the router keeps source ports where it can (the default), or picks a random one for each destination. */
  readonly ports?: 'kept' | 'random';
  /** The first three bytes of the LAN's addresses; `192.168.1` by default. */
  readonly prefix?: string;
}

export class Home {
  readonly lan: L2;
  readonly router: Namespace;
  publicIp: string;
  readonly #lab: Lab;
  readonly #options: Required<HomeOptions>;

  static async create(lab: Lab, name: string, given: HomeOptions): Promise<Home> {
    const options = { ports: 'kept', prefix: '192.168.1', ...given } as const;
    const lan = await lab.l2(`${name}-lan`);
    const router = await lab.router(name, [
      { l2: options.wan, address: `${options.publicIp}/24` },
      { l2: lan, address: `${options.prefix}.1/24` },
    ]);
    await router.ip(`route add default via ${options.gateway}`);
    await router.run(['nft', '-f', '-'], { input: ruleset(options.ports) });
    return new Home(lab, lan, router, options);
  }

  private constructor(lab: Lab, lan: L2, router: Namespace, options: Required<HomeOptions>) {
    this.#lab = lab;
    this.lan = lan;
    this.router = router;
    this.publicIp = options.publicIp;
    this.#options = options;
  }

  /** Adds a host whose address ends in `number`. */
  host(name: string, number: number): Promise<Host> {
    const { prefix } = this.#options;
    return this.#lab.host(name, { l2: this.lan, address: `${prefix}.${number}/24`, gateway: `${prefix}.1` });
  }

  /** Forwards a port of the public address to a host, for TCP and UDP. */
  async forward(port: number, { address }: Host): Promise<void> {
    const rule = `iifname eth0 meta l4proto { tcp, udp } th dport ${port} dnat to ${address}`;
    await this.router.run(['nft', `add rule ip home prerouting ${rule}`]);
  }

  /** Gives the router another address in the same /24. It forgets its mappings, and resets no connection. */
  async changeAddress(publicIp: string): Promise<void> {
    await this.router.configure([
      `address delete ${this.publicIp}/24 dev eth0`,
      `address add ${publicIp}/24 dev eth0`,
      `route replace default via ${this.#options.gateway}`,
    ]);
    this.publicIp = publicIp;
  }
}

function ruleset(ports: 'kept' | 'random'): string {
  return `table ip home {
    chain prerouting { type nat hook prerouting priority dstnat; }
    chain postrouting {
      type nat hook postrouting priority srcnat
      oifname eth0 masquerade ${ports === 'random' ? 'fully-random' : ''}
    }
    chain input { type filter hook input priority filter; ct state new meta l4proto { tcp, udp } drop; }
    chain forward {
      type filter hook forward priority filter
      ct state invalid drop
      ct state new tcp flags & syn == 0 drop
      iifname eth0 ct state new ct status ! dnat drop
    }
  }`;
}
