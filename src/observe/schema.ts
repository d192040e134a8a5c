/**
 * Parsers for objects whose type is inferred from their fields, so that a shape is declared once:
 *
 *     const nodeRef = looseObject({ id: string, name: string });
 *     type NodeRef = ReturnType<typeof nodeRef>;
 */
import { Fields, type Parser, shape } from '../config/strict-json.ts';

type FieldParsers = Readonly<Record<string, Parser<unknown>>>;
type OptionalKeys<F extends FieldParsers> = {
  [K in keyof F]: undefined extends ReturnType<F[K]> ? K : never;
}[keyof F];
type Flatten<T> = { [K in keyof T]: T[K] } & {};

/** The object that the parsers `F` describe. A field whose parser accepts undefined is optional. */
export type ObjectOf<F extends FieldParsers> = Flatten<
  { readonly [K in keyof Omit<F, OptionalKeys<F>>]: ReturnType<F[K]> } & {
    readonly [K in keyof Pick<F, OptionalKeys<F>>]?: Exclude<ReturnType<F[K]>, undefined>;
  }
>;

/** Checks the named fields and keeps all others, which a newer version of this program may have added. */
export function looseObject<F extends FieldParsers>(fields: F): Parser<ObjectOf<F>> {
  return shape<object>(fields) as Parser<ObjectOf<F>>;
}

/** Requires the named fields and drops all others. For data of another host that is passed on to the user. */
export function openObject<F extends FieldParsers>(fields: F): Parser<ObjectOf<F>> {
  return (value) => {
    const found = new Fields(value);
    const entries = Object.entries(fields).map(([key, parse]) => [key, found.get(key, parse)]);
    return Object.fromEntries(entries);
  };
}
