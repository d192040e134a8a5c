/** Finds flanneld, or k3s with its built-in flannel, in the network namespace of this process, in a container or not. */
import { HostFiles } from '../foreign-files.ts';
import { findProcess } from './processes.ts';

/** The process id of flanneld; null if none runs here. */
export function runningFlanneld(files: HostFiles = new HostFiles()): Promise<number | null> {
  return findProcess(/^flanneld\n$/, files);
}

/** The process id of a k3s server or agent; null if none runs here. */
export function runningK3s(files: HostFiles = new HostFiles()): Promise<number | null> {
  return findProcess(/^k3s(-server|-agent)?\n$/, files);
}
