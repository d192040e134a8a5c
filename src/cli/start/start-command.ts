/** The command to advise for starting a member's agent. Where the service is installed, it also lasts over a reboot. */
import type { Context } from '../context.ts';
import { isService } from '../service/service-manager.ts';

export async function startCommand({ services, directories }: Context): Promise<string> {
  if (!(await isService(services, directories))) return 'tsflannel agent --detach';
  return (await services.isEnabled()) ? 'systemctl start tsflannel' : 'systemctl enable --now tsflannel';
}
