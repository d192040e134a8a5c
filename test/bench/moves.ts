/**
 * Compares the copy of `spread --data-from` with `ssh HOST docker cp … - | docker cp - …`, from Docker 28 to 20.10 and
 * back. The move's time runs from the old container's stop to its removal, so it includes the checks and the flush.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { composeHosts, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { box, SpreadProject } from '../support/docker/spread-project.ts';
import { allowSsh } from '../support/docker/ssh-logins.ts';
import { Lab } from '../support/lab/lab.ts';
import { median, ratio, round } from './statistics.ts';
import { markdownTable } from './table.ts';

const CONTENTS = {
  '1 GB in 4 files': 'head -c 1000000000 /dev/urandom | split --bytes=250000000',
  '50,000 small files':
    'for n in $(seq 50); do mkdir $n; head -c 2000000 /dev/urandom | split --bytes=2000 -a 3 - $n/; done',
};
/** The lab's volumes are in memory, and its directories on the disk. */
const SOURCES = { volume: 'data', directory: './data' };
/** Makes the command write its largest resident size in kB to a file when it ends. */
const REPORT_MEMORY = `--import=data:text/javascript,${encodeURIComponent(
  'import fs from "fs"; process.on("exit", () => fs.writeFileSync("memory", String(process.resourceUsage().maxRSS)))',
)}`;
/** Puts the time in ms before each line. */
const WITH_TIMES = `while read -r line; do echo "$(date +%s%3N) $line"; done`;

export interface MoveRow {
  readonly what: string;
  readonly copyMs: number;
  readonly pipeMs: number;
  readonly ratio: number;
  /** From the old container's stop to the command's end. */
  readonly downtimeMs: number;
  readonly memoryMb: number;
}

export async function measureMoves(
  { short }: { readonly short?: boolean | undefined },
  progress: (text: string) => void,
): Promise<readonly MoveRow[]> {
  await using lab = await Lab.createPlain();
  const host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
  await allowSsh(host);

  const rows: MoveRow[] = [];
  for (const [content, fill] of Object.entries(CONTENTS))
    for (const [kind, source] of Object.entries(SOURCES)) {
      const what = `${content}, in a ${kind}`;
      progress(`moving ${what}`);
      const project = new SpreadProject(host, `store${rows.length}`);
      const services = {
        web: box('exec sleep 1d'),
        db: box('exec sleep 1d', { volumes: [`${source}:/data`] }),
      };
      project.write({ services, volumes: { data: {} } });
      await project.spread('a=web,db b=web');
      const path = `$(docker inspect --format '{{(index .Mounts 0).Source}}' ${project.name}-db-1)`;
      await project.shell('a', `cd ${path} && ${fill}`);

      const samples: Sample[] = [];
      while (samples.length < (short === true ? 2 : 4))
        samples.push(
          await (samples.length % 2 === 0
            ? sample(project, source, 'a', 'b')
            : sample(project, source, 'b', 'a')),
        );
      const of = (key: keyof Sample): number => round(median(samples.map((each) => each[key])));
      const [copyMs, pipeMs] = [of('copyMs'), of('pipeMs')];
      const memoryMb = round(Math.max(...samples.map((each) => each.memoryMb)));
      rows.push({
        what,
        copyMs,
        pipeMs,
        ratio: ratio(copyMs, pipeMs),
        downtimeMs: of('downtimeMs'),
        memoryMb,
      });
      await project.shell('a', 'docker compose down --volumes && rm -rf data');
    }
  return rows;
}

type Sample = Omit<MoveRow, 'what' | 'ratio'>;

async function sample(project: SpreadProject, source: string, from: string, to: string): Promise<Sample> {
  const isVolume = source === SOURCES.volume;
  await project.shell(
    to,
    `docker create --name sink -v ${isVolume ? '' : '$PWD/sink:'}/sink busybox; sync -f .`,
  );
  const startMs = performance.now();
  await project.shell(to, `ssh ${from} docker cp ${project.name}-db-1:/data - | docker cp - sink:/sink`);
  const pipeMs = performance.now() - startMs;
  await project.shell(to, 'docker rm --volumes sink && rm -rf sink && sync -f .');

  const placement = `tsflannel spread ${to}=web,db ${from}=web --yes`;
  const move = `NODE_OPTIONS='${REPORT_MEMORY}' ${placement} --data-from ${from}`;
  const output = await project.shell(to, `${move} 2>&1 | ${WITH_TIMES}`);
  const timeOf = (words: string): number => {
    const [, ms] = new RegExp(`^(\\d+) ${words}`, 'm').exec(output) ?? [];
    if (ms === undefined) throw new Error(`The move did not print "${words}":\n${output}`);
    return Number(ms);
  };
  await project.shell(from, `${placement} && rm -rf data && docker volume rm --force ${project.name}_data`);
  return {
    pipeMs,
    copyMs: timeOf('Removed') - timeOf('Stopping'),
    downtimeMs: timeOf('Moved') - timeOf('Stopping'),
    memoryMb: Number(readFileSync(join(project.directory(to), 'memory'), 'utf8')) / 1_024,
  };
}

export function movesTable(rows: readonly MoveRow[]): string {
  return markdownTable(
    ['a move of', 'its copy, ms', 'docker cp over SSH, ms', 'ratio', 'downtime, ms', 'memory, MB'],
    rows.map((row) =>
      [row.what, row.copyMs, row.pipeMs, row.ratio, row.downtimeMs, row.memoryMb].map(String),
    ),
  );
}
