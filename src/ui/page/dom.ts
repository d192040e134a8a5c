/**
 * Makes the DOM match a description, and touches only what differs, so that focus, selection, scroll positions and
 * typed text survive an update. Texts become text nodes and attributes are set by name. Nothing is parsed as HTML, so a
 * name or label cannot inject markup.
 */
import { type Attributes, type Content, type ElementSpec, flatten } from './element.ts';

const SVG = 'http://www.w3.org/2000/svg';

/** The description that each element was last updated from. */
const specs = new WeakMap<Node, ElementSpec>();

export function render(parent: Element, content: Content): void {
  const spare = new Map<string, ChildNode[]>();
  for (const node of parent.childNodes) {
    const identity = identityOf(specs.get(node) ?? '');
    if (spare.get(identity)?.push(node) === undefined) spare.set(identity, [node]);
  }
  const children = flatten(content).map((spec) => ({
    spec,
    node: spare.get(identityOf(spec))?.shift() ?? create(parent, spec),
  }));
  for (const nodes of spare.values()) for (const node of nodes) node.remove();
  let next = parent.firstChild;
  for (const { spec, node } of children) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
    if (typeof spec !== 'string') update(node as HTMLElement, spec);
    else if (node.nodeValue !== spec) node.nodeValue = spec;
  }
}

function identityOf(spec: ElementSpec | string): string {
  return typeof spec === 'string' ? '' : `${spec.tag} ${spec.attributes.key ?? ''}`;
}

function create(parent: Element, spec: ElementSpec | string): ChildNode {
  if (typeof spec === 'string') return document.createTextNode(spec);
  const isSvg = spec.tag === 'svg' || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, spec.tag) : document.createElement(spec.tag);
}

function update(element: HTMLElement, spec: ElementSpec): void {
  const before: Attributes = specs.get(element)?.attributes ?? {};
  const { key: _, style = {}, draw, ...attributes } = spec.attributes;
  specs.set(element, spec);
  for (const name in before) if (!(name in spec.attributes)) set(element, name, null);
  for (const name in attributes) if (attributes[name] !== before[name]) set(element, name, attributes[name]);
  // The content security policy forbids the attribute `style`, but allows `style.setProperty`.
  for (const [name, value] of Object.entries(style))
    if (value !== before.style?.[name]) element.style.setProperty(name, value);
  render(element, spec.children);
  draw?.(element as HTMLCanvasElement);
}

function set(element: Element, name: string, value: Attributes[string]): void {
  if (name.startsWith('on')) Reflect.set(element, name, value);
  else if (value === false || value === null || value === undefined) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? '' : `${value}`);
}

export function byId(id: string): HTMLElement {
  const element = document.getElementById(id);
  if (element === null) throw new Error(`the page has no #${id}`);
  return element;
}
