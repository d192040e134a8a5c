import { expect, test } from 'vitest';
import { entryOf, examplesOf, PROBLEM_CODES } from '../../../../src/api/problems/catalogue.ts';
import { KUBERNETES_TERMS } from '../../../../src/api/problems/runtime-terms.ts';

/** The commands that work with `--kube-subnet-mgr`. */
const NODE_COMMANDS = ['status', 'doctor', 'paths', 'routes', 'ping', 'log-level', 'down'];
const UNAVAILABLE = [
  /\b(systemctl|journalctl)\b/,
  /"(docker|podman|snap) /,
  new RegExp(`("|&& |sudo )tsflannel (?!(${NODE_COMMANDS.join('|')})[ "])`),
  /tsflannel status (--all|--wait quorum)/,
  /\/etc\/default\/tsflannel|\bvoters?\b/,
];

function isWrongForPods(sentence: string): boolean {
  return UNAVAILABLE.some((pattern) => pattern.test(sentence));
}

test('no problem gives a pod the commands of systemd, a container runtime or a Raft cluster', () => {
  const problems = PROBLEM_CODES.filter((code) => !entryOf(code).isRaftOnly).flatMap((code) =>
    examplesOf(code, KUBERNETES_TERMS),
  );
  expect(problems).not.toEqual([]);
  const wrong = problems.filter(({ text, fix }) => [text, fix].some(isWrongForPods));
  expect(wrong, 'Add a variant with isKubernetes(terms); see "Adding a problem" in CONTRIBUTING.md').toEqual(
    [],
  );
});

test.each(['version-skew', 'agent-silent', 'subnet-on-several-bridges', 'cni-config-failed'] as const)(
  "the check rejects Docker's advice for %s",
  (code) => {
    expect(examplesOf(code).map(({ fix }) => isWrongForPods(fix))).toEqual([true]);
  },
);
