/** Recognizes NetworkManager's files of the releases up to 0.10.0, which add to `unmanaged-devices`, and are replaced. Pure. */
import { hash } from 'node:crypto';

/** The SHA-256 digests of the file for docker0, and of two versions of the file for tsflannel's devices. */
const DIGESTS: readonly string[] = [
  '55ac470af93b5770e50304a543949f29f0e392b3253e0d7f4db84436dc073aec',
  '02c5e3d7e873043e6a4c3b35935c702d1d292d26aa55b1d256530469e136164f',
  'e48ec774a15f82a6cbff729124f74361e89fa2664ef09db81f430072bca61004',
];

/** Whether the text is such a file, unedited. Null stands for a missing file. */
export function isFormerNetworkManagerFile(text: string | null): boolean {
  return text !== null && DIGESTS.includes(hash('sha256', text));
}
