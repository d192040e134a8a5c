import { existsSync, readFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { defineConfig, type Plugin, type TestProjectInlineConfiguration } from 'vitest/config';
import { describeNeeds } from './test/long/piece.ts';
import { PIECES } from './test/long/pieces.ts';
import { PROGRAM, previousRelease } from './test/support/releases/previous.ts';
import { RELEASES } from './test/support/releases/releases.ts';
import { builtModules } from './test/support/vitest/built-modules.ts';
import { proxySettings } from './test/support/vitest/environment.ts';
import { currentPlan } from './test/support/vitest/run-plan.ts';
import { ProjectOrder } from './test/support/vitest/sequencer.ts';
import { isLongOnly, testFiles } from './test/support/vitest/test-files.ts';

type Options = NonNullable<TestProjectInlineConfiguration['test']>;

const PLAN = currentPlan(import.meta.dirname);

// A long-only file that the command line names runs with the long run's cases. Nothing has installed its programs.
const NAMED_LONG_ONLY = PLAN.named.filter(isLongOnly);
if (NAMED_LONG_ONLY.length > 0) {
  process.env['TSFLANNEL_TEST_LONG'] = '1';
  process.once('exit', (code) => {
    if (code !== 0) for (const file of NAMED_LONG_ONLY) process.stderr.write(describeNeeds(file, PIECES));
  });
}

const IS_LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
/** Set by deploy/verify.sh, which has just built. */
const IS_BUILT = process.env['TSFLANNEL_TEST_BUILT'] === '1';
/** Set by test/guest/run.sh. */
const IS_GUEST = process.env['TSFLANNEL_TEST_GUEST'] === '1';
/**
 * This limit only ends a hang, so it is far above what a test takes on a busy machine. A wait of test/support/eventually.ts
 * fails sooner, and says what was expected.
 */
const TIMEOUT_MS = 600_000;
/** The long run fuzzes all decoders in one test, which takes over six minutes on a core of its own. */
const FUZZ_TIMEOUT_MS = IS_LONG ? 1_800_000 : TIMEOUT_MS;
const CORES = availableParallelism();
/** With inlining V8 spends more time on optimising these short tests than it saves. */
const NO_INLINING = '--no-turbo-inlining';
/** Fewer collections, and no second compilation. Not for labs, where a larger heap slows down the start of each program. */
const LARGE_HEAP = ['--min-semi-space-size=16', '--initial-old-space-size=512', '--no-flush-bytecode'];
/** The unit and integration tests run first and by themselves, so that a plain mistake shows early. Some wait for timers. */
const FIRST: Options = {
  maxWorkers: CORES + 1,
  sequence: { groupOrder: 0 },
  execArgv: [NO_INLINING, ...LARGE_HEAP],
};
/**
 * How many test files run at once per core. The long run's files mostly wait. In the regular suite, 1.5 already keep the
 * cores busy; more would make each file take longer, and its agents use CPU time even while idle.
 */
const FILES_PER_CORE = IS_LONG ? 2.5 : 1.5;
/** All other tests run together. Those that wait for agents or engines leave room for those that compute. */
const THEN: Options = { maxWorkers: Math.ceil(FILES_PER_CORE * CORES), sequence: { groupOrder: 1 } };

/** The test files in a folder whose source contains a text. */
function testsWith(text: string, folder: string): string[] {
  return testFiles(import.meta.dirname)
    .filter((path) => path.startsWith(folder))
    .filter((path) => readFileSync(`${import.meta.dirname}/${path}`, 'utf8').includes(text));
}

/** These tests replace a module, and so need the source and a process each. */
const UNIT_MOCKING = testsWith('vi.mock(', 'test/unit/');
/** These tests replace functions of Node, and so need a process each. */
const INTEGRATION_MOCKING = testsWith('useDyingDisk(', 'test/integration/');

/** The pattern also covers what a watching Vitest finds later, after a new file or a change of its filters. */
const EXCLUDED = IS_LONG || IS_GUEST ? PLAN.excluded : ['**/*.long.test.ts', ...PLAN.skipped];

/** With extra certificates every start of Node reads all public CAs, which only tests that install packages need. */
const OFFLINE = { NODE_EXTRA_CA_CERTS: '' };

const BUILT_PROGRAM = `${import.meta.dirname}/${PROGRAM}`;
/** The regular suite upgrades only from this release. */
const PREVIOUS_RELEASE = previousRelease(
  existsSync(BUILT_PROGRAM) ? readFileSync(BUILT_PROGRAM, 'utf8') : '',
);

/** Lets the projects share transformed modules, in a folder that the guest can write too. Otherwise each transforms the source again. */
const SHARED_TRANSFORMS: Options = {
  fsModuleCache: true,
  fsModuleCachePath: 'node_modules/.vite/modules',
};

/** The folders in test/ of each layer. A folder inside that of another layer belongs only to the inner layer. */
const FOLDERS: Readonly<Record<string, readonly string[]>> = {
  unit: ['unit'],
  sim: ['sim'],
  fuzz: ['sim/fuzz'],
  storage: ['sim/storage'],
  linearizability: ['sim/linearizability', 'lab/linearizability'],
  ui: ['ui'],
  lab: ['lab'],
  scenarios: ['lab/scenarios'],
  upgrade: ['lab/upgrade'],
  soak: ['lab/soak'],
  docker: ['docker'],
  packages: ['docker/packages'],
  maintenance: ['docker/maintenance'],
  guest: ['guest'],
  vm: ['guest/vm'],
};

function testsIn(folder: string): string {
  return `test/${folder}/**/*.test.ts`;
}

function layersInside(outer: string): string[] {
  return Object.values(FOLDERS)
    .flat()
    .filter((folder) => folder.startsWith(`${outer}/`));
}

/** One layer of tests, by default those in its folders. Its files share processes, which load the source once. */
function project(
  name: string,
  options: Options,
  timeoutMs: number = TIMEOUT_MS,
): TestProjectInlineConfiguration {
  return { ...sourceProject(name, options, timeoutMs), plugins: IS_BUILT ? [builtModules()] : [] };
}

/** A layer that never imports the build, whose modules `vi.mock` cannot replace. */
function sourceProject(
  name: string,
  options: Options,
  timeoutMs: number = TIMEOUT_MS,
): TestProjectInlineConfiguration {
  const folders = FOLDERS[name] ?? [];
  const otherLayers = folders.flatMap(layersInside).map(testsIn);
  return {
    test: {
      name,
      include: folders.map(testsIn),
      isolate: false,
      execArgv: [NO_INLINING],
      env: OFFLINE,
      runner: 'test/support/vitest/runner.ts',
      setupFiles: 'test/support/vitest/property-seed.ts',
      testTimeout: timeoutMs,
      hookTimeout: timeoutMs,
      ...SHARED_TRANSFORMS,
      ...options,
      exclude: [...EXCLUDED, ...otherLayers, ...(options.exclude ?? [])],
    },
  };
}

/**
 * Vitest isolates all files of a project or none, so a layer's files that need a process each are a second project.
 * `--project` with the layer's name selects both.
 */
function splitLayer(
  isolated: TestProjectInlineConfiguration,
  layer: TestProjectInlineConfiguration,
): readonly TestProjectInlineConfiguration[] {
  const name = String(isolated.test?.name);
  const addIsolated: Plugin = {
    name: 'add-isolated-files',
    async configureVitest({ vitest, injectTestProjects }) {
      if (vitest.matchesProjectFilter(name) || vitest.config.project.includes(`!${name}`)) return;
      vitest.config.project.push(name);
      await injectTestProjects(isolated);
    },
  };
  return [isolated, { ...layer, plugins: [layer.plugins, addIsolated] }];
}

export default defineConfig({
  test: {
    allowOnly: false,
    // A file that passes prints one line, without a list of its slow tests.
    slowTestThreshold: Number.POSITIVE_INFINITY,
    globalSetup: 'test/support/vitest/environment.ts',
    ...SHARED_TRANSFORMS,
    sequence: { sequencer: ProjectOrder },
    // Coverage of the consensus core, by the unit, paper and golden tests alone: simulations reach every line anyway.
    coverage: {
      include: ['raft/core/**'],
      exclude: ['test/**'],
      reporter: ['text'],
      thresholds: { branches: 95 },
    },
    projects: [
      // Layers with long files start first, so that short files keep the cores busy until the end.
      ...splitLayer(
        project('integration-mocking', { ...FIRST, include: INTEGRATION_MOCKING, isolate: true }),
        project('integration', {
          ...FIRST,
          include: [
            'test/integration/**/*.test.ts',
            'test/released/{surface,log}.test.ts',
            'test/released/stored/*.test.ts',
          ],
          exclude: INTEGRATION_MOCKING,
        }),
      ),
      ...splitLayer(
        sourceProject('unit-mocking', { ...FIRST, include: UNIT_MOCKING, isolate: true }),
        project('unit', { ...FIRST, exclude: UNIT_MOCKING }),
      ),
      project('packages', { ...THEN, env: {} }),
      ...(IS_LONG ? RELEASES : [PREVIOUS_RELEASE]).map((release) =>
        project(`upgrade-${release}`, {
          ...THEN,
          include: [testsIn('lab/upgrade')],
          env: { ...OFFLINE, TSFLANNEL_TEST_RELEASE: release },
        }),
      ),
      project('sim', THEN),
      project('docker', THEN),
      project('scenarios', {
        ...THEN,
        include: ['test/lab/scenarios/**/*.test.ts', 'test/released/documents.test.ts'],
      }),
      project('linearizability', THEN),
      project('ui', THEN),
      project('storage', THEN),
      project('fuzz', THEN, FUZZ_TIMEOUT_MS),
      project('lab', THEN),
      ...(IS_GUEST ? [project('guest', { ...THEN, maxWorkers: 1 })] : []),
      ...(IS_LONG ? [project('maintenance', THEN)] : []),
      ...(IS_LONG
        ? [project('soak', THEN), project('vm', { ...THEN, env: proxySettings() }, 1_800_000)]
        : []),
    ],
  },
});
