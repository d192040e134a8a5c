/** The files for other programs on a host whose /usr is read-only, as on Fedora CoreOS and MicroOS. */
import { describe, expect, test } from 'vitest';
import { DebianRoot, PROGRAM } from '../../support/docker/debian-root.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { testsAreSteps } from '../../support/steps.ts';

const LINK = 'systemd/network/50-tsflannel.link';
const SYSCTLS = 'sysctl.d/50-tsflannel.conf';
const SERVICE = 'firewalld/services/tsflannel.xml';
const MANAGER = 'NetworkManager/conf.d/tsflannel.conf';
const POLICY = 'tsflannel/firewalld/tsflannel.xml';
const SHIPPED = `${PROGRAM}/deploy/host/usr/lib`;

describe('with a read-only /usr', () => {
  let root: DebianRoot;
  const inEtc = (): Promise<string> =>
    root.shell(`cd /etc; ls -d ${[MANAGER, SERVICE, SYSCTLS, LINK, POLICY].join(' ')} 2>/dev/null || true`);

  testsAreSteps();
  useLab(async (lab) => {
    root = await DebianRoot.start(lab, await lab.l2('x'));
    await root.installProgram();
    // The mount over the shipped files lets a test change them, as another release would.
    await root.shell(`
      cp -r ${SHIPPED} /srv/shipped
      mount --rbind /usr /usr
      mount -o remount,bind,ro /usr
      mount --bind /srv/shipped ${SHIPPED}`);
  });

  test('the files go to /etc, where all users can read them whatever the umask', async () => {
    expect(await root.shell('umask 077; tsflannel service install')).not.toContain('Skipped');
    const asNobody = 'setpriv --reuid 65534 --regid 65534 --clear-groups';
    const texts = await root.shell(
      `cd /etc; ${asNobody} cat ${MANAGER} ${SERVICE} ${SYSCTLS} ${LINK} ${POLICY}`,
    );
    expect(texts).toContain(await root.shell(`cat ${SHIPPED}/${LINK}`));
    expect(JSON.parse(await root.shell('tsflannel service install --json'))).toMatchObject({
      changed: false,
    });
  });

  test('an upgrade replaces the copies, except an edited one', async () => {
    await root.shell(`
      echo '# mine' >>/etc/${SYSCTLS}
      echo '# newer' | tee -a /srv/shipped/${LINK} /srv/shipped/${SYSCTLS}`);
    expect(JSON.parse(await root.shell('tsflannel service install --json'))).toMatchObject({ changed: true });
    expect(await root.shell(`cd /etc; grep -e '^# newer' -e '^# mine' ${LINK} ${SYSCTLS}`)).toBe(
      `${LINK}:# newer\n${SYSCTLS}:# mine\n`,
    );
  });

  test('uninstalling removes the copies, except an edited one and a firewalld service that is in use', async () => {
    await root.shell(`
      mkdir -p /etc/firewalld/zones
      echo '<zone><service name="tsflannel"/></zone>' >/etc/firewalld/zones/public.xml`);
    expect(await root.shell('tsflannel service uninstall')).toContain(
      `Kept /etc/${SYSCTLS}, which was edited.`,
    );
    expect(await inEtc()).toBe(`${SERVICE}\n${SYSCTLS}\n`);
    await root.shell('test ! -e /etc/tsflannel');
  });

  test('once /usr is writable, its files replace the unedited copies', async () => {
    await root.shell(`mount -o remount,bind,rw /usr; tsflannel service install; ls /usr/lib/${SERVICE}`);
    expect(await inEtc()).toBe(`${SYSCTLS}\n`);
  });

  test('uninstalling names the files that it cannot remove from /usr, and removes the unit', async () => {
    const report = await root.shell('mount -o remount,bind,ro /usr; tsflannel service uninstall');
    expect(report).toMatch(
      new RegExp(`^Removed /etc/systemd[\\s\\S]*Kept /usr/lib/${LINK}: .*read-only`, 'i'),
    );
  });
});
