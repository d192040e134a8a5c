/**
 * Nominal ("branded") types for primitive values. Only the parser of such a type creates its values, so all are valid.
 */
declare const brand: unique symbol;
export type Brand<T, N extends string> = T & { readonly [brand]: N };
