/**
 * The command to advise for starting a member's agent. If the service is installed, the command also enables it at boot.
 */
import type { Context } from '../context.ts';
import { isService } from '../service/service-manager.ts';

export async function startCommand({ services, directories }: Context): Promise<string> {
  if (!(await isService(services, directories))) return 'tsflannel agent --detach';
  return (await services.isEnabled()) ? 'systemctl start tsflannel' : 'systemctl enable --now tsflannel';
}
