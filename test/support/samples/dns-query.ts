/** A DNS query as a client writes it. */
export function query(
  name: string,
  type: number,
  { id = 1, ednsBytes = null }: { readonly id?: number; readonly ednsBytes?: number | null } = {},
): Buffer {
  const labels = name.split('.').flatMap((label) => [Buffer.of(label.length), Buffer.from(label, 'latin1')]);
  const head = Buffer.from([id >> 8, id & 0xff, 1, 0, 0, 1, 0, 0, 0, 0, 0, ednsBytes ? 1 : 0]);
  const opt = Buffer.from(ednsBytes ? [0, 0, 41, ednsBytes >> 8, ednsBytes & 0xff, 0, 0, 0, 0, 0, 0] : []);
  return Buffer.concat([head, ...labels, Buffer.from([0, type >> 8, type & 0xff, 0, 1]), opt]);
}
