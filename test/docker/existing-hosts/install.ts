/** Installs this build or a release on a host with systemd, as npm and the command that follows it do. */
import { type DebianRoot, PROGRAM } from '../../support/docker/debian-root.ts';

const RELEASED_PROGRAM = '/usr/local/lib/node_modules/released';

/** Returns what the installation prints. */
export async function installThisBuild(root: DebianRoot): Promise<string> {
  return await install(root, PROGRAM);
}

/** A baseline has only the program, so it gets today's other files. */
export async function installRelease(root: DebianRoot, release: string): Promise<void> {
  await root.shell(`
    mkdir ${RELEASED_PROGRAM}
    cd ${RELEASED_PROGRAM}
    tar --extract --gzip --strip-components=1 --file ${PROGRAM}/test/released/releases/${release}/build.tgz
    ln -s ${PROGRAM}/node_modules
    cp -r ${PROGRAM}/deploy .`);
  await install(root, RELEASED_PROGRAM);
}

/** Returns what the uninstallation prints. */
export function uninstall(root: DebianRoot): Promise<string> {
  return root.shell('tsflannel service uninstall; rm /usr/local/bin/tsflannel');
}

async function install(root: DebianRoot, directory: string): Promise<string> {
  if ((await root.tryRun(['node', '--version'])).code !== 0)
    await root.put(process.execPath, '/usr/local/bin');

  return await root.shell(`
    ln -sf ${directory}/dist/src/main.js /usr/local/bin/tsflannel
    tsflannel service install 2>&1`);
}
