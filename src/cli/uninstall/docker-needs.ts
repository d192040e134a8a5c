/** Finds the files of Docker's unit with which Docker would not start once tsflannel is gone. Pure. */
import type { UnitFile } from '../../runtime/startup/docker-unit.ts';
import { environmentFilePath, readsFile, serviceSetting } from '../../runtime/startup/drop-in.ts';
import type { Obstacle } from './plan.ts';

export interface Loss {
  /** The files that will be missing, such as subnet.env. */
  readonly files: readonly string[];
  /** The variables of the unit that other files go on setting. */
  readonly keptVariables: readonly string[];
}

const COMMANDS = ['ExecCondition', 'ExecStartPre', 'ExecStart', 'ExecStartPost'];
/** The program as a word of a command, with or without its directory. */
const PROGRAM = /(?:^[@:+!]*|[\s'"(;&|`]|\/bin\/)tsflannel(?:\.service)?(?=$|[\s'");])/;
/** The settings by which Docker fails without the service, or stops together with it. */
const DEPENDENCY = /^\s*(?:Requires|Requisite|BindsTo|PartOf)\s*=(?:.*\s)?tsflannel\.service(?:\s|$)/m;
const CONDITION = /^\s*(?:Condition|Assert)(?:PathExists|FileNotEmpty)\s*=\s*(\S+)/gm;
/** A shell's expansion that allows for a missing variable, such as `${FLANNEL_MTU:+--mtu=$FLANNEL_MTU}`. */
const GUARDED = /\$+\{\w+:?[+-][^}]*\}/g;
/** The lease's values. A variable with whole options just expands to nothing. */
const LEASE_VARIABLE = /(?<=\$\{?)FLANNEL_(?:IPV6_)?(?:SUBNET|NETWORK|MTU|IPMASQ)\b/g;

/** `files` are those that stay, in the order in which systemd applies them. */
export function dropInObstacles(files: readonly UnitFile[], loss: Loss): readonly Obstacle[] {
  const texts = files.map(({ text }) => text);
  return files.flatMap(({ path, text }) => {
    // A later file may have discarded a setting.
    const inForce = (name: string): readonly string[] =>
      serviceSetting([text], name).filter((value) => serviceSetting(texts, name).includes(value));
    const need = needOf(text, inForce, loss);
    if (need === undefined) return [];
    return {
      text: `${path} makes Docker depend on ${need}, so Docker may not start afterwards.`,
      fix: 'Take that out of the file, or delete the file, and run "systemctl daemon-reload".',
    };
  });
}

function needOf(text: string, inForce: (name: string) => readonly string[], loss: Loss): string | undefined {
  // systemd ignores the failure of a setting that begins with "-".
  const required = (name: string): readonly string[] => inForce(name).filter((one) => !/^[@:+!]*-/.test(one));
  const commands = COMMANDS.flatMap(required);
  const paths = [
    ...required('EnvironmentFile').map(environmentFilePath),
    ...[...text.matchAll(CONDITION)].map(([, path = '']) => path),
  ].map((path) => path.replace(/^\/var\/run\//, '/run/'));

  const file = loss.files.find(
    (lost) => paths.includes(lost) || commands.some((one) => readsFile(one, lost)),
  );
  if (file !== undefined) return file;
  if (DEPENDENCY.test(text)) return 'tsflannel.service';
  if (commands.some((command) => PROGRAM.test(command))) return 'the program tsflannel';

  const variables = inForce('ExecStart').flatMap(
    (one) => one.replace(GUARDED, '').match(LEASE_VARIABLE) ?? [],
  );
  const variable = variables.find((name) => !loss.keptVariables.includes(name));
  return variable && `${variable} from subnet.env`;
}
