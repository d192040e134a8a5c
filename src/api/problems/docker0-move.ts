/** The advice for a docker0 that must leave its subnet. A restart of Docker alone helps only if its options have changed. */
import { liveRestoreNote, type RuntimeTerms } from './runtime-terms.ts';

/** What has to happen before the restart. */
export type Docker0Move =
  /** Docker's next start gets this host's subnet already. */
  | { readonly kind: 'restart' }
  /** Nothing sets `--bip`, and systemd starts Docker by its usual unit. */
  | { readonly kind: 'drop-in' }
  /** `file` is a drop-in that systemd reads after tsflannel's, and that overrides its options. */
  | { readonly kind: 'overridden'; readonly file: string }
  /** `file` sets another subnet. It is null if the source of Docker's options is unknown. */
  | { readonly kind: 'options'; readonly file: string | null }
  /** Another bridge has this host's subnet, so docker0 needs one outside the container network. */
  | { readonly kind: 'elsewhere'; readonly bridge: string; readonly file: string | null };

export function docker0MoveAdvice(move: Docker0Move, runtime: RuntimeTerms, hasLiveRestore: boolean): string {
  const sideEffect = hasLiveRestore ? '' : ', which stops the containers';
  return `${steps(move, runtime)}${sideEffect}.${liveRestoreNote(hasLiveRestore)}`;
}

function steps(move: Docker0Move, { restart, configFile, bridgeOptions }: RuntimeTerms): string {
  const reloadAndRestart = `"systemctl daemon-reload && ${restart}"`;
  switch (move.kind) {
    case 'restart':
      return `Run ${reloadAndRestart}`;
    case 'drop-in':
      return `Run "tsflannel docker-opts --format dropin --apply", and then ${reloadAndRestart}`;
    case 'overridden':
      return `Give ${move.file} a name that sorts before tsflannel.conf, and run ${reloadAndRestart}`;
    case 'options':
      return move.file === null
        ? `Restart Docker with ${bridgeOptions}`
        : `Replace the fixed subnet in ${move.file}, and any fixed-cidr-v6, with those from "tsflannel docker-opts", and run ${reloadAndRestart}`;
    case 'elsewhere':
      return `The bridge ${move.bridge} has this host's subnet, so docker0 needs an unused range outside the container network, such as 172.16.0.1/24. ${bipStep(move.file, configFile)}, and run ${reloadAndRestart}`;
  }
}

/** The step that sets docker0's range. tsflannel's drop-in has no fixed subnet to replace, so it is removed. */
function bipStep(file: string | null, configFile: string): string {
  if (!file?.endsWith('/tsflannel.conf')) return `Set it as the bip in ${file ?? configFile}`;
  return `Remove ${file}, set that range as the bip in ${configFile}`;
}
