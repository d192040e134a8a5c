/** Runs `task` for every item, at most `limit` at a time. The results are in the order of the items. */
export async function mapLimited<I, T>(
  items: readonly I[],
  limit: number,
  task: (item: I) => Promise<T>,
): Promise<T[]> {
  const results: T[] = [];
  const waiting = items.entries();
  const work = async (): Promise<void> => {
    for (const [place, item] of waiting) results[place] = await task(item);
  };
  await Promise.all(Array.from({ length: limit }, work));
  return results;
}
