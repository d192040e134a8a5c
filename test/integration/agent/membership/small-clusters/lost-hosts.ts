/**
 * The runbooks for hosts that are reinstalled or damaged. No agent can tell those from hosts that are
 * switched off.
 */
import { expect } from 'vitest';
import type { Survey } from '../../../../../src/agent/control/local-api.ts';
import type { Advice } from './advice.ts';
import type { Machine } from './machine.ts';
import type { Site } from './site.ts';

/**
 * The next step that the messages name; null if no host is lost, or if they name none. It adds its messages
 * to `read`.
 */
export function repairLostHosts(
  site: Site,
  all: readonly Advice[],
  read: string[],
): (() => Promise<void>) | null {
  const { leader, machines } = site;
  const blank = machines.find(({ isBlank }) => isBlank);
  if (leader !== null) return blank === undefined ? null : () => replace(site, blank, leader);
  if (site.canElect || !machines.some(({ isBlank, isDamaged }) => isBlank || isDamaged)) return null;
  if (machines.every(({ isBlank }) => isBlank)) return () => startOver(site);
  const advice = all.filter(({ fix }) =>
    /"tsflannel (recover --force-new-cluster|snapshot restore)/.test(fix),
  );
  return advice.length === 0 ? null : () => recoverOnNewest(site, advice, read);
}

/** What `recover` says on a stopped host before it acts. */
export async function previewRecovery(site: Site, survivor: Machine): Promise<string> {
  const { stdout, stderr } = await survivor.host.run('recover --force-new-cluster --dry-run');
  const preview = `${stdout}${stderr}`;
  site.note(survivor, `recover says: ${preview.slice(preview.lastIndexOf('\n\n')).trim()}`);
  return preview;
}

async function replace(site: Site, blank: Machine, leader: Machine): Promise<void> {
  const join = async (): Promise<void> =>
    site.join(blank, (await leader.host.json('token create')).token, leader);
  await join();
  if (blank.error === null) return;
  const removal = /"tsflannel (member rm [^"]+)" on a voter/.exec(blank.error.fix)?.[1];
  const { stderr } = await leader.host.run(removal ?? expect.unreachable(blank.error.fix));
  site.note(leader, `${removal} ${stderr}`);
}

/**
 * Compares the hosts, and restarts the cluster from one. If none is intact, takes the backup that the advice
 * names.
 */
async function recoverOnNewest(site: Site, advice: readonly Advice[], read: string[]): Promise<void> {
  read.push(...advice.map(({ text, fix }) => `${text} ${fix}`));
  const [newest] = await survivors(site);
  if (newest !== undefined) {
    read.push(await previewRecovery(site, newest.machine));
    return await beginEpoch(site, newest.machine, 'recover --force-new-cluster');
  }
  for (const { machine, fix } of advice) {
    const command = /"tsflannel (snapshot restore \/[^"]+)"/.exec(fix)?.[1];
    if (command !== undefined) return await beginEpoch(site, machine, command);
  }
  expect(advice[0]?.fix).toContain('start over');
  await startOver(site);
}

/** Stops all agents. Returns the hosts that could recover the cluster, the most up-to-date first. */
async function survivors(site: Site): Promise<readonly (Survey & { readonly machine: Machine })[]> {
  const found = [];
  for (const machine of site.machines) {
    await machine.stop();
    const { code, stdout } = await machine.host.run('recover --force-new-cluster --dry-run --json');
    if (code === 0) found.push({ ...JSON.parse(stdout), machine });
  }
  return found.sort((a, b) => b.epoch - a.epoch || b.lastTerm - a.lastTerm || b.lastIndex - a.lastIndex);
}

async function beginEpoch(site: Site, machine: Machine, command: string): Promise<void> {
  site.note(machine, command);
  const { token } = await machine.host.json(`${command} --yes`);
  await machine.launch();
  for (const other of site.machines.filter((each) => each !== machine)) {
    if (other.name === machine.name || site.isClone(other)) await site.discard(other);
    else await site.join(other, token, machine);
  }
}

async function startOver(site: Site): Promise<void> {
  for (const machine of site.machines) {
    await machine.host.text('down --purge --yes');
    if (site.isClone(machine)) await site.discard(machine);
  }
  await site.form();
}
