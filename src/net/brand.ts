/**
 * Nominal types for primitive values. Only the parser of a brand creates such values, so every one of them is valid.
 */
declare const brand: unique symbol;
export type Brand<T, N extends string> = T & { readonly [brand]: N };
