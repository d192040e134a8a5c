/**
 * Reads subnet.env without an agent. Its path is the one that the user gives, else the one stored for this host, else the
 * default.
 */

import { hostname } from 'node:os';
import { join } from 'node:path';
import {
  AGENT_OPTIONS_FILE,
  type AgentOptions,
  readAgentOptions,
  resolveAgentOptions,
} from '../../config/agent-options.ts';
import { EXIT, isSystemError, orThrow, TsflannelError } from '../../lib/errors.ts';
import { type Cidr, parseCidr } from '../../lib/net/cidr.ts';
import { type DockerOptions, dockerOptions } from '../../runtime/startup/options.ts';
import { parseEnvFile, readSubnetFile, SUBNET_FILE_COPY } from '../../runtime/startup/subnet-file.ts';
import { isForeignSubnetFile } from '../../runtime/startup/subnet-file-owner.ts';
import type { Context } from '../context.ts';
import { SUBNET_FILE } from '../options.ts';

export interface SubnetEnv {
  readonly path: string;
  /** The content of subnet.env; undefined where the file does not exist. */
  readonly text: string | undefined;
  readonly variables: ReadonlyMap<string, string>;
}

/** Reads subnet.env. If another program has taken this host's subnet.env, reads the copy in the data directory. */
export async function readSubnetEnv(context: Context): Promise<SubnetEnv> {
  const { dataDir } = context.directories;
  const path = context.flags.get(SUBNET_FILE) ?? (await storedOptions(dataDir)).subnetFile;
  const copy = await readCopy(dataDir);
  const isTaken =
    copy.text !== undefined &&
    (await isForeignSubnetFile(path, { texts: [copy.text] })) &&
    path === (await storedOptions(dataDir)).subnetFile;
  return isTaken ? copy : subnetEnv(path, await readSubnetFile(path));
}

/** Reads subnet.env, or else its copy in the data directory: /run is empty after a boot until the agent has started. */
export async function readLastSubnetEnv(context: Context): Promise<SubnetEnv> {
  const file = await readSubnetEnv(context);
  if (file.text !== undefined) return file;
  return { ...(await readCopy(context.directories.dataDir)), path: file.path };
}

async function readCopy(dataDir: string): Promise<SubnetEnv> {
  const path = join(dataDir, SUBNET_FILE_COPY);
  return subnetEnv(path, await readSubnetFile(path).catch(() => undefined)); // only root may read the copy
}

function subnetEnv(path: string, text: string | undefined): SubnetEnv {
  return { path, text, variables: parseEnvFile(text ?? '') };
}

/** The options with which the agent last started. */
export async function storedOptions(dataDir: string): Promise<AgentOptions> {
  const stored = await readAgentOptions(join(dataDir, AGENT_OPTIONS_FILE)).catch(ignoreForbidden);
  return orThrow(resolveAgentOptions({ flags: {}, stored, hostName: hostname() })).options;
}

/** Treats EACCES as no stored options: everybody may read subnet.env, but only root the data directory. */
function ignoreForbidden(error: unknown): Record<never, never> {
  if (isSystemError(error, 'EACCES')) return {};
  throw error;
}

/** Docker's options for the subnet in subnet.env. Throws TsflannelError if the file or one of its values is missing. */
export function dockerOptionsOf({ path, text, variables }: SubnetEnv): DockerOptions {
  if (text === undefined) throw noSubnet(`${path} does not exist`);
  const { options } = orThrow(dockerOptions(variables));
  const { bip, bip6, mtu } = options;
  if (bip === null && bip6 === null) throw noSubnet(`${path} has no FLANNEL_SUBNET`);
  if (mtu === null) throw noSubnet(`${path} has no FLANNEL_MTU`);
  return options;
}

export function networksIn({ variables }: SubnetEnv): readonly Cidr[] {
  return ['FLANNEL_NETWORK', 'FLANNEL_IPV6_NETWORK'].flatMap(
    (name) => parseCidr(variables.get(name) ?? '') ?? [],
  );
}

function noSubnet(reason: string): TsflannelError {
  return TsflannelError.of(
    'no-subnet-file',
    EXIT.failed,
    `This host has no subnet for Docker: ${reason}.`,
    'On a new host run "tsflannel init" or "tsflannel join". On a member start the agent, and wait with "tsflannel status --wait lease".',
  );
}
