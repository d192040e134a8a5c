/** Checks whether Docker has this host's subnet, and whether it can start with it. Pure. */
import { problem } from '../../../api/problems/catalogue.ts';
import type { Problem } from '../../../api/status.ts';
import { subnetsOf } from '../../../cluster/state/leases/lease.ts';
import { type Cidr, cidrFamily, cidrOf, cidrsOverlap } from '../../../lib/net/cidr.ts';
import { NETWORK_DEVICE, NETWORK_NAME } from '../../../runtime/names.ts';
import { isHeldByOtherRuntime } from '../../../runtime/networks/bridge-problems.ts';
import { isOnLease } from '../../../runtime/networks/problems.ts';
import { type HostRecord, isUnknown } from '../host-record.ts';
import { NO_ENGINE, NO_SUBNET, type Verdict } from './verdict.ts';

export function evaluateEngine(record: HostRecord): Verdict {
  const verdict = evaluateSubnetUse(record);
  const { dockerStart } = record;
  if (dockerStart === undefined) return verdict;
  return 'skipped' in verdict ? dockerStart : [...dockerStart, ...verdict];
}

/**
 * Warns if no Docker network has this host's subnet and no containers run, because the next ones would start outside
 * the subnet. If containers do run, `status` already reports those outside the subnet.
 */
function evaluateSubnetUse(record: HostRecord): Verdict {
  const { engine, snapshot } = record;
  const taken = takenBip(record);
  if (taken !== null) return [taken];
  if (isUnknown(engine)) return [];
  if (engine.value === null) return NO_ENGINE;
  if (snapshot?.own == null) return NO_SUBNET;
  const leases = subnetsOf(snapshot.own);
  const { networks, hasLiveRestore = false } = engine.value;
  const isOn = networks.some((network) => isOnLease(network, leases));
  const runs = networks.some(({ driver, containers }) => driver === 'bridge' && containers.length > 0);
  if (isOn || runs || isLeaseTaken(record)) return [];
  return [problem('docker-not-on-lease', { subnets: leases, hasLiveRestore })];
}

/** Whether another runtime than Docker or Podman has this host's subnet. */
export function isLeaseTaken({ engine, kernel, snapshot }: HostRecord): boolean {
  if (isUnknown(kernel) || snapshot?.own == null) return false;
  const engineNetworks = isUnknown(engine) ? [] : (engine.value?.networks ?? []);
  return isHeldByOtherRuntime({ interfaces: kernel.value.state, engineNetworks }, subnetsOf(snapshot.own));
}

/**
 * A note that a stopped Docker cannot start with a `--bip` in the subnet of the network `tsflannel`. It covers a
 * Docker that is started by hand or by a script, whose options cannot be read from a file.
 */
export function engineNotes(record: HostRecord): readonly string[] {
  const subnet = networkSubnet(record);
  if (subnet === undefined || !isStopped(record) || record.bip !== undefined) return [];
  return [
    `Docker is not running. It cannot start with a --bip in ${subnet}, because its network ${NETWORK_NAME} has that subnet. To use --bip, start Docker without it once, and run "docker network rm ${NETWORK_NAME}".`,
  ];
}

/**
 * The problem of a `--bip` that overlaps the network `tsflannel`, with which dockerd exits at its start;
 * otherwise null.
 */
function takenBip(record: HostRecord): Problem | null {
  const { bip } = record;
  const subnet = networkSubnet(record);
  if (bip === undefined || subnet === undefined || !cidrsOverlap(bip.subnet, subnet)) return null;
  return problem('docker-bip-taken', { subnet, file: bip.file, isRunning: !isStopped(record) });
}

/** The IPv4 subnet of the Docker network `tsflannel`. Its bridge stays in the kernel while Docker is not running. */
function networkSubnet({ engine, kernel }: HostRecord): Cidr | undefined {
  const isIpv4 = (subnet: Cidr): boolean => cidrFamily(subnet) === 4;
  if (!isUnknown(engine) && engine.value !== null)
    return engine.value.networks.find(({ name }) => name === NETWORK_NAME)?.subnets.find(isIpv4);
  if (isUnknown(kernel)) return undefined;
  return kernel.value.state.addresses
    .filter(({ iface }) => iface === NETWORK_DEVICE)
    .map(({ ip, prefixLength }) => cidrOf(ip, prefixLength))
    .find(isIpv4);
}

export function isOnOtherSocket({ dockerStart = [] }: HostRecord): boolean {
  return dockerStart.some(({ code }) => code === 'docker-on-other-socket');
}

function isStopped(record: HostRecord): boolean {
  return !isUnknown(record.engine) && record.engine.value === null && !isOnOtherSocket(record);
}
