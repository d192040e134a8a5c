/**
 * Finds flannel's network configuration in a Kubernetes ConfigMap: in kube-flannel.yml, or in what kubectl prints as
 * YAML or JSON. Only the value of the key `net-conf.json` is read, so this is no YAML parser. Pure.
 */
import { InputError } from './flannel-json.ts';

const KEY = 'net-conf.json';
const YAML_KEY: RegExp = /^( *)["']?net-conf\.json["']? *:[ \t]*(.*)/;
const HOW_TO_EXTRACT =
  'Save the output of "kubectl -n kube-flannel get configmap kube-flannel-cfg -o ' +
  "jsonpath='{.data.net-conf\\.json}'\" to a file, and use that file";

/** Whether a text is a Kubernetes document. */
export function isKubernetesDocument(text: string): boolean {
  return (inJson(text) ?? inYaml(text)) !== null;
}

/**
 * Returns the text of net-conf.json if `text` is a Kubernetes document, and else `text` itself. Throws an InputError
 * for a Kubernetes document that does not have exactly one readable net-conf.json.
 */
export function unwrapConfigMap(text: string): string {
  const found = inJson(text) ?? inYaml(text);
  if (found === null) return text;
  const [only] = found;
  if (found.length === 1 && only !== undefined) return only;
  const what = found.length > 1 ? `${found.length} keys ${KEY}` : `no readable ${KEY}`;
  throw new InputError(`this is a Kubernetes ConfigMap or manifest with ${what}`, { fix: HOW_TO_EXTRACT });
}

/** The values of all keys net-conf.json; undefined for one that cannot be read. Null for another kind of document. */
type Found = readonly (string | undefined)[] | null;

function inJson(text: string): Found {
  const document = parseJson(text);
  if (field(document, 'kind') === undefined) return null;
  // flannel ignores unknown keys, so a configuration may have a `kind` too.
  if (Object.keys(document ?? {}).some((key) => /^(ipv6)?network$/i.test(key))) return null;
  const items = field(document, 'items');
  const values = (Array.isArray(items) ? items : [document]).map((item) => field(field(item, 'data'), KEY));
  return values.filter((value) => typeof value === 'string');
}

function inYaml(text: string): Found {
  if (text.trimStart().startsWith('{')) return null;
  const lines = text.split(/\r\n?|\n/);
  const found = lines.flatMap((line, at) => {
    const [, indent, value = ''] = YAML_KEY.exec(line.trimEnd()) ?? [];
    if (indent === undefined) return [];
    const rest = lines.slice(at + 1);
    const end = rest.findIndex((next) => /\S/.test(next) && next.search(/[^ \t]/) <= indent.length);
    const below = (end < 0 ? rest : rest.slice(0, end)).filter((next) => !/^\s*#/.test(next));
    // Prepend empty lines, so that errors name the line numbers of the whole file.
    if (/^[|>][-+\d]*(\s+#.*)?$/.test(value)) return ['\n'.repeat(at + 1) + below.join('\n')];
    return [quoted([value, ...below].join('\n').trim())];
  });
  return found.length > 0 || /^(kind:|apiVersion:|net-conf\.json)/m.test(text) ? found : null;
}

/** The text of a quoted YAML scalar. kubectl prints one, folded over several lines, if the value has a tab. */
function quoted(scalar: string): string | undefined {
  if (/^'.*'$/s.test(scalar)) return scalar.slice(1, -1).replaceAll("''", "'");
  const unfolded = scalar.replace(/\\\n[ \t]*|\\.|\n[ \t]*/g, (found) => {
    if (found.startsWith('\\\n')) return '';
    return found === '\\ ' || found.startsWith('\n') ? ' ' : found;
  });
  const value = parseJson(unfolded);
  return typeof value === 'string' ? value : undefined;
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

function field(object: unknown, key: string): unknown {
  return typeof object === 'object' && object !== null ? Reflect.get(object, key) : undefined;
}
