/** Finds out which subnet docker0 gets at Docker's next start, and what it takes to move docker0. */
import type { Docker0Move } from '../../api/problems/docker0-move.ts';
import { bridgeRanges, type Interfaces } from '../../lib/net/bridges.ts';
import type { Cidr } from '../../lib/net/cidr.ts';
import { engineSocket, isStartedBySystemd } from '../engine/engine-socket.ts';
import { DEFAULT_DEVICE } from '../names.ts';
import { type ConfiguredBip, readConfiguredBip } from './configured-bip.ts';
import type { DockerUnit } from './docker-unit.ts';
import { readInstalledDropIn } from './installed-drop-in.ts';

export interface NextStart {
  /** The `--bip` that Docker's files set; null if none does, in which case docker0 keeps its current subnet. */
  readonly bip: ConfiguredBip | null;
  /** Whether systemd starts Docker by a unit that takes tsflannel's drop-in. */
  readonly takesDropIn: boolean;
  /** The later drop-in that discards the options set by tsflannel's drop-in; null if there is none. */
  readonly overriddenBy: string | null;
}

export async function readNextStart(
  unit: DockerUnit,
  environment: Readonly<Record<string, string | undefined>>,
): Promise<NextStart> {
  // An unreadable unit is ignored here, because refreshing the drop-in reports it.
  const dropIn = await readInstalledDropIn(unit).catch(() => null);
  return {
    bip: await readConfiguredBip(unit),
    takesDropIn: isStartedBySystemd(environment) && !engineSocket(environment).isSnap,
    overriddenBy: dropIn?.override?.overriddenBy ?? null,
  };
}

interface Docker0Facts {
  /** What Docker's files say about its next start; null if they have not been read. */
  readonly next: NextStart | null;
  /** This host's subnets. */
  readonly subnets: readonly Cidr[];
  readonly interfaces: Interfaces;
}

/** What it takes to give docker0 this host's subnet. Pure. */
export function docker0Move({ next, subnets, interfaces }: Docker0Facts): Docker0Move {
  const file = next?.bip?.file ?? null;
  const holder = bridgeRanges(interfaces, subnets).find(({ bridge }) => bridge !== DEFAULT_DEVICE);
  if (holder !== undefined) return { kind: 'elsewhere', bridge: holder.bridge, file };
  if (next === null) return { kind: 'options', file };
  if (next.bip !== null)
    return subnets.includes(next.bip.subnet) ? { kind: 'restart' } : { kind: 'options', file };
  if (next.overriddenBy !== null) return { kind: 'overridden', file: next.overriddenBy };
  return next.takesDropIn ? { kind: 'drop-in' } : { kind: 'options', file };
}
