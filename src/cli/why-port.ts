/**
 * `why HOST:PORT` for a forwarded port, including a port that the host forwards only for the other protocol (TCP or
 * UDP).
 */
import type { PortExamination } from '../api/ports.ts';
import type { Conclusion } from '../api/why.ts';
import { type PortRange, parseMapping } from '../config/ports.ts';
import {
  concludeOtherProtocol,
  concludePort,
  concludePortFrom,
  otherProtocol,
} from '../diagnose/why/forwarded-port.ts';
import { TsflannelError } from '../lib/errors.ts';
import type { Context } from './context.ts';

const TARGET: RegExp = /^([\w.-]{1,253}?)\.?:(\d{1,5}(?:\/\w{3})?)$/;

interface PortQuestion {
  readonly text: string;
  readonly source: string | null;
  readonly node: string | undefined;
}

/**
 * Explains a target that may be a forwarded port. `examineAddress` examines the same target as if no port were
 * forwarded. Throws TsflannelError.
 */
export async function askWhyPort<Report extends { readonly conclusion: Conclusion }>(
  context: Context,
  { text, source, node }: PortQuestion,
  examineAddress: () => Promise<Report>,
): Promise<Report | { readonly facts: null; readonly conclusion: Conclusion }> {
  const [, host, port = ''] = TARGET.exec(text.toLowerCase()) ?? [];
  const asked = parseMapping(port);
  if (host === undefined || asked === undefined) return await examineAddress();

  const forwarded = await examinePort(context, host, asked);
  if (forwarded !== null) {
    const hasSender = source !== null || (node !== undefined && node !== forwarded.entry);
    if (!hasSender) return { facts: null, conclusion: concludePort(forwarded) };
    return { facts: null, conclusion: concludePortFrom(forwarded, (await examineAddress()).conclusion) };
  }

  const other = await examinePort(context, host, { ...asked, protocol: otherProtocol(asked.protocol) });
  const report = await examineAddress();
  if (other === null) return report;
  return { ...report, conclusion: concludeOtherProtocol(other, asked, report.conclusion) };
}

async function examinePort(
  context: Context,
  host: string,
  { protocol, first }: PortRange,
): Promise<PortExamination | null> {
  return await context.ask('portWhy', { host, protocol, port: first }).catch((error: unknown) => {
    // Treat the port as not forwarded: an agent without a database can still examine other targets.
    if (error instanceof TsflannelError) return null;
    throw error;
  });
}
