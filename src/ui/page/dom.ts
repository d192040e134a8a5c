/**
 * Creates DOM elements. Texts become text nodes and attributes are set by name, never parsed as HTML, so that a host or
 * container name cannot inject markup.
 */

export type Child = Node | string | number | null;
type Attributes = Readonly<Record<string, string | number | boolean | ((event: Event) => void)>>;

export function html<K extends keyof HTMLElementTagNameMap>(
  tag: K,
  attributes: Attributes = {},
  ...children: readonly Child[]
): HTMLElementTagNameMap[K] {
  return fill(document.createElement(tag), attributes, children);
}

export function svg<K extends keyof SVGElementTagNameMap>(
  tag: K,
  attributes: Attributes = {},
  ...children: readonly Child[]
): SVGElementTagNameMap[K] {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

/**
 * Adds attributes and children to an element. A function value becomes an event listener, and `true` an attribute
 * without a value.
 */
function fill<E extends Element>(element: E, attributes: Attributes, children: readonly Child[]): E {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') element.addEventListener(name, value);
    else if (value !== false) element.setAttribute(name, value === true ? '' : String(value));
  }
  element.append(...nodes(children));
  return element;
}

/** Converts children to what `append` takes: nulls are dropped, and numbers become text. */
export function nodes(children: readonly Child[]): readonly (Node | string)[] {
  return children
    .filter((child) => child !== null)
    .map((child) => (typeof child === 'number' ? `${child}` : child));
}

export function byId(id: string): HTMLElement {
  const element = document.getElementById(id);
  if (element === null) throw new Error(`the page has no #${id}`);
  return element;
}

/** A table whose cells are texts or elements. */
export function table(header: readonly string[], rows: readonly (readonly Child[])[]): HTMLElement {
  return html(
    'div',
    { class: 'scroll', tabindex: 0 },
    html(
      'table',
      {},
      html('thead', {}, html('tr', {}, ...header.map((text) => html('th', { scope: 'col' }, text)))),
      html('tbody', {}, ...rows.map((cells) => html('tr', {}, ...cells.map((cell) => html('td', {}, cell))))),
    ),
  );
}

export function count(n: number, singular: string, plural = `${singular}s`): string {
  return `${n.toLocaleString('en')} ${n === 1 ? singular : plural}`;
}
