/** Chooses the platform (Docker, Podman or Kubernetes) whose names and commands `doctor` uses in its advice. Pure. */
import { KUBERNETES_TERMS, type PlatformTerms } from '../../api/problems/runtime-terms.ts';
import { runtimeOf } from '../../runtime/runtimes.ts';
import type { HostRecord } from './host-record.ts';

export function termsOf(record: HostRecord): PlatformTerms {
  return record.membership.state === 'kubernetes' ? KUBERNETES_TERMS : runtimeOf(record);
}
