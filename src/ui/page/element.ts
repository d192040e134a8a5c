/** Describes a part of the page as plain data, which dom.ts turns into DOM nodes. Pure. */

/**
 * The attributes of an element. `on...` is an event listener, `true` an attribute without a value, and
 * `false` or null no attribute. `key` tells an element from its siblings across updates, `style` sets CSS
 * properties, and `draw` paints a canvas.
 */
export interface Attributes {
  readonly key?: string;
  readonly style?: Readonly<Record<string, string>>;
  readonly draw?: (canvas: HTMLCanvasElement) => void;
  readonly [name: string]: string | number | boolean | null | undefined | object;
}

export interface ElementSpec {
  readonly tag: string;
  readonly attributes: Attributes;
  readonly children: readonly (ElementSpec | string)[];
}

/** What an element may contain. Null and false render nothing, so a condition can be written in place. */
export type Content = ElementSpec | string | number | null | false | readonly Content[];

export function h(tag: string, attributes: Attributes = {}, ...content: readonly Content[]): ElementSpec {
  return { tag, attributes, children: flatten(content) };
}

export function flatten(content: Content): readonly (ElementSpec | string)[] {
  if (content === null || content === false) return [];
  if (typeof content !== 'object') return [`${content}`];
  return 'tag' in content ? [content] : content.flatMap(flatten);
}
