/** Lists the functions on netfilter's hooks, as `nft list hooks` does. The kernel sends no event when they change. */
import { existsSync } from 'node:fs';
import { attributes, textOf } from '../codec.ts';
import { NFGENMSG_BYTES } from '../constants.ts';
import { DumpCache } from '../dump-cache.ts';
import { NetlinkError } from '../errors.ts';
import { type Dump, NetlinkHandle } from '../handle.ts';
import { NETLINK_NETFILTER } from '../socket.ts';
import { NFPROTO } from './nftables.ts';

/** The kernel module that serves the list. */
export const HOOKS_MODULE = 'nfnetlink_hook';
/** The type of the request and of its responses. The high byte is the number of the subsystem, NFNL_SUBSYS_HOOK. */
const NFNL_MSG_HOOK_GET = 0xc00;
const NFNLA_HOOK = { number: 1, functionName: 4, moduleName: 5, info: 6 } as const;
const NFNLA_HOOK_INFO = { description: 1, type: 2 } as const;
const NFNL_HOOK_TYPE_BPF = 2;
const NFNLA_HOOK_BPF_ID = 1;
/** The families `ip` and `bridge` number their hooks alike. */
const HOOK_NUMBERS = { prerouting: 0, input: 1, forward: 2, output: 3, postrouting: 4 } as const;

export interface Hook {
  readonly family: 'ip' | 'bridge';
  readonly name: keyof typeof HOOK_NUMBERS;
}

/** A function that the kernel calls for each packet on a hook. */
export interface HookFunction {
  readonly hook: Hook;
  /** Null for a function that is built into the kernel. */
  readonly module: string | null;
  /** The id of the eBPF program that the function runs, if it runs one. */
  readonly programId: number | null;
}

export class NetfilterHooks implements Disposable {
  readonly #netlink: Pick<NetlinkHandle, 'list' | 'close'>;
  readonly #dumps: readonly Dump<HookFunction>[];
  #wasUnavailable = false;

  /** Opens a socket in the network namespace of the calling thread. Throws a NetlinkError. */
  constructor(
    hooks: readonly Hook[],
    netlink: Pick<NetlinkHandle, 'list' | 'close'> = new NetlinkHandle(NETLINK_NETFILTER),
  ) {
    this.#netlink = netlink;
    this.#dumps = hooks.map((hook, seq) => ({ ...functionsOn(hook), cache: new DumpCache(seq) }));
  }

  /** The functions on the hooks; null if the kernel lacks `HOOKS_MODULE`. Rejects with a NetlinkError. */
  async list(): Promise<readonly HookFunction[] | null> {
    // The kernel runs modprobe for each request while the module is missing, so wait until someone else has loaded it.
    if (this.#wasUnavailable && !existsSync(`/sys/module/${HOOKS_MODULE}`)) return null;
    try {
      const functions: HookFunction[] = [];
      for (const dump of this.#dumps) functions.push(...(await this.#netlink.list(dump)));
      this.#wasUnavailable = false;
      return functions;
    } catch (error) {
      // EINVAL is the response to a request for an unknown subsystem.
      if (!(error instanceof NetlinkError && error.code === 'EINVAL')) throw error;
      this.#wasUnavailable = true;
      return null;
    }
  }

  [Symbol.dispose](): void {
    this.#netlink.close();
  }
}

/** The request for the functions on one hook. */
function functionsOn(hook: Hook): Dump<HookFunction> {
  return {
    op: 'list the netfilter hooks',
    type: NFNL_MSG_HOOK_GET,
    answer: NFNL_MSG_HOOK_GET,
    write: (writer) => {
      writer.u8x4(NFPROTO[hook.family], 0, 0, 0);
      writer.attributeU32be(NFNLA_HOOK.number, HOOK_NUMBERS[hook.name]);
    },
    decode: (data) => {
      const found = attributes(data, NFGENMSG_BYTES);
      // Such a kernel names no module either, so every function would look built in.
      if (!found.has(NFNLA_HOOK.functionName)) throw new Error('the kernel is built without CONFIG_KALLSYMS');
      const module = found.get(NFNLA_HOOK.moduleName);
      const info = found.get(NFNLA_HOOK.info);
      return { hook, module: module ? textOf(module) : null, programId: info ? programIdOf(info) : null };
    },
  };
}

function programIdOf(info: Buffer): number | null {
  const found = attributes(info);
  if (found.get(NFNLA_HOOK_INFO.type)?.readUInt32BE() !== NFNL_HOOK_TYPE_BPF) return null;
  const description = found.get(NFNLA_HOOK_INFO.description);
  const id = description && attributes(description).get(NFNLA_HOOK_BPF_ID);
  if (id === undefined) throw new Error('an eBPF program has no id');
  return id.readUInt32BE();
}
