/**
 * Parses YAML that may contain secrets. Only this file loads the `yaml` library. The library's error messages are not
 * passed on, because they quote the input.
 */
import { DecodeError } from '../../../lib/text/strict-json.ts';

const DEPTH_MAX = 64;

/** Parses the first YAML document, and ignores further ones, as kubectl does. Throws DecodeError. */
export async function parseFirstDocument(text: string): Promise<unknown> {
  await requireShallow(text);
  const { parseDocument } = await import('yaml');
  const document = parseDocument(text, { merge: true, uniqueKeys: false, logLevel: 'error' });
  const error = document.errors.find(({ code }) => code !== 'MULTIPLE_DOCS');
  if (error !== undefined) throw new DecodeError(`invalid YAML in line ${error.linePos?.[0].line ?? 1}`);
  try {
    return document.toJS();
  } catch {
    throw new DecodeError('invalid YAML: an alias cannot be resolved');
  }
}

/**
 * Throws DecodeError if the text is nested too deeply. The library has no limit of its own, and would first build the
 * whole tree.
 */
async function requireShallow(text: string): Promise<void> {
  const { Lexer, Parser } = await import('yaml');
  const parser = new Parser();
  for (const lexeme of new Lexer().lex(text)) {
    // The parser advances only while its output is read.
    Array.from(parser.next(lexeme));
    if (parser.stack.length > DEPTH_MAX)
      throw new DecodeError(`it is nested more than ${DEPTH_MAX} levels deep`);
  }
}
