/** `why HOST:PORT` for a port that the host forwards. */
import type { PortExamination } from '../api/ports.ts';
import { parseMapping } from '../config/ports.ts';
import { TsflannelError } from '../lib/errors.ts';
import type { Context } from './context.ts';

const TARGET: RegExp = /^([\w.-]{1,253}?)\.?:(\d{1,5}(?:\/\w{3})?)$/;

/** Null for any other target. */
export async function askWhyPort(context: Context, text: string): Promise<PortExamination | null> {
  const [, host, port = ''] = TARGET.exec(text.toLowerCase()) ?? [];
  const mapping = parseMapping(port);
  if (host === undefined || mapping === undefined) return null;
  const params = { host, protocol: mapping.protocol, port: mapping.first };
  return await context.ask('portWhy', params).catch((error: unknown) => {
    // An older agent, or one without a database, can still examine other targets.
    if (error instanceof TsflannelError) return null;
    throw error;
  });
}
