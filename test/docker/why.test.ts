/**
 * Compares what `why` and `network inspect` say about generated applications with real connections from their
 * containers, and the warnings of `status` with their mistakes. It then plants faults and compares the causes, and follows
 * the advice. Host a has Docker 28, b has 20.10, and c has 26.
 */
import { expect, test } from 'vitest';
import { Random } from '../../raft/sim/random.ts';
import type { WhyAnswer } from '../../src/api/answers.ts';
import type { Problem } from '../../src/api/status.ts';
import { mapLimited } from '../../src/lib/async/map-limited.ts';
import { groupBy } from '../../src/lib/collections/group-by.ts';
import { cidrContains, toCidr } from '../../src/lib/net/cidr.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { becomes, eventually } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { Namespace } from '../support/lab/namespace.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { SEED } from '../support/seed.ts';
import { alternativesIn, follow, isFollowable } from './why/advice.ts';
import { Application } from './why/application.ts';
import { FAULTS, type Fault } from './why/faults.ts';
import { containerOf, generateLayout, type Layout, PORT, type Service, SHARED } from './why/layout.ts';
import { generateHealthyLayout, justifiedWarnings } from './why/mistakes.ts';
import {
  CLOSED_PORT,
  generateQuestion,
  HOST_PORT,
  INTERNET,
  isAmbiguous,
  nameOf,
  ownerOf,
  type Question,
  type Running,
  renewed,
} from './why/questions.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
const LAYOUTS = Number(process.env['TSFLANNEL_TEST_LAYOUTS'] ?? (LONG ? 10 : 2));
const SEEDS = Array.from({ length: LAYOUTS }, (_, place) => SEED + place);
/** For each layout: the questions, the faults, the further questions during each, and the advice for other causes. */
const EFFORT = LONG
  ? { questions: 40, faults: 3, duringFault: 3, advice: 4 }
  : { questions: 10, faults: 0, duringFault: 0, advice: 0 };
/** A connection may have several obstacles, of which `why` names one at a time. */
const STEPS_MAX = 4;
/** How many questions are drawn, and how many of those that suit a fault are tried, to find a connection that works. */
const CANDIDATES = { drawn: 500, tried: LONG ? 6 : 1 };
const LAYOUT_MS = 600_000;

const LAN = `${ROUTER}:80`;
const EXCEPTION = `${ROUTER}:25`;
const EXTERNAL = [LAN, EXCEPTION, `${INTERNET}:80`];

interface Outcome {
  readonly question: Question;
  /** Empty if nobody responds. */
  readonly responder: string;
  /** Null for a name that `why` rejects as unknown or ambiguous. */
  readonly answer: WhyAnswer | null;
}

let host: Named<GuideHost>;
const verdicts = { works: 0, cause: 0, unknown: 0 };
const checked = { causes: 0, advice: 0, onTwoNetworks: 0 };

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER, true);
  // The router responds from the address that faces the client.
  host('c').agent.host.resolvConf('nameserver 10.99.2.1\n');
  const router = new Namespace('router', `${lab.prefix}-router`);
  await router.ip(`address add ${INTERNET}/32 dev lo`);
  for (const port of [25, 80]) listen(router, port);
  for (const name of ['a', 'b', 'c']) listen(host(name).agent.host, HOST_PORT);
  await Promise.all(['a', 'b', 'c'].map((name) => host(name).shell('tsflannel docker-opts --apply')));
});

function listen(namespace: Namespace, port: number): void {
  namespace.start(['busybox', 'nc', '-ll', '-p', `${port}`, '-e', 'echo', namespace.name]);
}

async function why({ client, target }: Question): Promise<WhyAnswer | null> {
  const args = ['why', target, '--from', nameOf(client).replace('@', '.'), '--json'];
  const document = await eventually('the rate limit admits the question', async () => {
    const { stdout, stderr } = await host('a').agent.cli(args);
    expect(stdout + stderr).not.toContain('asked-too-often');
    return stdout || stderr;
  });
  if (
    !document.includes('"conclusion"') &&
    /No container or host is named|Project \w+ has no|ambiguous/.test(document)
  )
    return null;
  expect(document, args.join(' ')).toContain('"conclusion"');
  return JSON.parse(document);
}

function log(line: string): void {
  if (LONG) process.stdout.write(`${line}\n`);
}

function describe({ question, responder, answer }: Outcome): string {
  const { code = 'rejected', text = '', fix = '' } = answer?.conclusion ?? {};
  return `${nameOf(question.client)} to ${question.target} reached ${responder || 'nobody'}; ${code}: ${text} ${fix}`;
}

/** Makes the connection, and expects that `why` agrees. */
async function ask(application: Application, question: Question): Promise<Outcome> {
  const [responder, answer] = await Promise.all([application.connect(question), why(question)]);
  const outcome = { question, responder, answer };
  verdicts[answer?.conclusion.kind ?? 'cause']++;
  log(describe(outcome));
  expect.soft(isRight(outcome, application.containers), describe(outcome)).toBe(true);
  return outcome;
}

function isRight({ responder, answer }: Outcome, containers: readonly Running[]): boolean {
  const verdict = answer?.conclusion.kind ?? 'cause';
  const server = containers.find((each) => nameOf(each) === responder);
  const isResponder = (address: string): boolean => server?.addresses.includes(address) === true;
  // The statement is then that some connections fail, and that the others reach these addresses.
  const working = answer?.facts?.working;
  if (working !== undefined) return responder === '' || working.some(isResponder);
  if (verdict === 'unknown') return true;
  if ((verdict === 'works') !== (responder !== '')) return false;
  if (server === undefined || answer === null) return true;
  const { facts, service, conclusion } = answer;
  if (facts.ip === server.hostAddress) return conclusion.text.includes(containerOf(server.service));
  const named = service?.replicas.map(({ address }) => address) ?? facts.lookup?.addresses ?? [facts.ip];
  return named.some(isResponder);
}

/** Expects that exactly those members of a network reach the LAN which are said to. */
async function checkEgress(application: Application, network: string): Promise<void> {
  const { egress, hosts } = await host('a').agent.ask('networkInspect', { network });
  if (egress !== 'internet') return;
  const members = application.containers.filter(({ service }) => service.networks.includes(network));
  const responders = await Promise.all(members.map((client) => application.connect({ client, target: LAN })));
  const listed = hosts.flatMap(({ node, bypasses = [] }) =>
    bypasses.filter(({ kind }) => kind === 'lan').map(({ container }) => `${container}@${node.name}`),
  );
  const names = members.map(nameOf);
  expect.soft(names.filter((name) => listed.includes(name))).toEqual(names.filter((_, at) => responders[at]));
}

/** Expects that another host reaches each container that is on its project's network and on the shared one. */
async function checkTwoNetworks({ containers }: Application): Promise<void> {
  const onBoth = containers.filter(
    ({ service }) => service.networks.toSorted().join() === `default,${SHARED}`,
  );
  for (const server of onBoth) {
    const subnet = toCidr(host(server.host).agent.subnet);
    const address = server.addresses.find((each) => cidrContains(subnet, toIp(each)));
    const from = host(server.host === 'a' ? 'b' : 'a').agent.host;
    const responder = async (): Promise<string> =>
      (
        await from.tryRun(['busybox', 'timeout', '3', 'busybox', 'nc', `${address}`, `${PORT}`])
      ).stdout.trim();
    await becomes(`the response at ${address}`, responder, nameOf(server));
    checked.onTwoNetworks++;
  }
}

function hasAdvice({ answer }: Outcome): boolean {
  return answer?.conclusion.kind === 'cause' && isFollowable(answer.conclusion.fix);
}

/** Follows the advice, and expects that the intended server responds then. Returns the fixes that it has applied. */
async function followAdvice(application: Application, first: Outcome): Promise<readonly string[]> {
  const steps = [first];
  const fixes: string[] = [];
  let last = first;
  while (last.responder === '' && hasAdvice(last) && steps.length <= STEPS_MAX) {
    const alternatives = alternativesIn(last.answer?.conclusion.fix ?? '');
    const fix = alternatives[(SEED + checked.advice) % alternatives.length] ?? '';
    fixes.push(fix);
    last = await ask(application, await follow(application, last.question, fix));
    steps.push(last);
  }
  checked.advice++;
  log(`Followed ${fixes.length} steps`);
  const story = steps.map(describe).join('\n');
  const intended = intendedResponder(application, first.question);
  if (intended !== null) expect.soft(last.responder, story).toMatch(intended);
  else expect.soft(last.answer?.conclusion.text, story).toMatch(/did not listen|refuses connections/);
  return fixes;
}

/** Null if nothing listens. `why` cannot see that of a container without an address in the cluster. */
function intendedResponder(
  { containers }: Application,
  { server, target }: Question,
): string | RegExp | null {
  if (server === undefined) return /./;
  const { service } = ownerOf(server, containers);
  if (service.networks.length === 0 || target.endsWith(`:${CLOSED_PORT}`)) return null;
  // Both projects have the other names of a service.
  return target.startsWith(`${server.service.name}:`) ? containerOf(service) : service.name;
}

/** Expects that the advice opens the connection, and nothing that it does not mention. */
async function checkAdvice(application: Application, question: Question): Promise<void> {
  const before = await application.openConnections(EXTERNAL);
  const outcome = await ask(application, renewed(question, application.containers));
  if (!hasAdvice(outcome)) return;
  const advice = (await followAdvice(application, outcome)).join(' ');
  if (question.target.endsWith(`:${CLOSED_PORT}`)) expect.soft(advice).not.toContain('To permit it');
  const opened = await openedSince(application, before);
  expect
    .soft(
      opened.filter((each) => !isAsked(application, question, advice, each)),
      advice,
    )
    .toEqual([]);
}

async function openedSince(
  application: Application,
  before: ReadonlySet<string>,
): Promise<readonly string[]> {
  return [...(await application.openConnections(EXTERNAL))].filter((each) => !before.has(each));
}

function isAsked(
  { containers }: Application,
  { client, server, target }: Question,
  advice: string,
  connection: string,
): boolean {
  // A sidecar has the connections of its owner.
  const serviceOf = (container?: Running) => container && ownerOf(container, containers).service;
  const [sender, receiver] = connection
    .split(' ')
    .map((name) => containers.find((each) => nameOf(each) === name));
  const [from, to] = [serviceOf(sender), serviceOf(receiver)];
  // A container that was cut off gets back what its network permits.
  const readdressed = [from, to].some(
    (each) => each && advice.includes(`${containerOf(each)} with "ipv4_address`),
  );
  if (readdressed) return true;
  if (to === undefined) {
    const [, project = from?.project] = /for all containers of project (\w+)/.exec(advice) ?? [];
    return connection.endsWith(` ${target}`) && from?.project === project;
  }
  const isClient = (service?: Service): boolean => service === serviceOf(client);
  const isServer = (service?: Service): boolean => service?.name === serviceOf(server)?.name;
  if (isClient(from) && isServer(to)) return true;

  const [, entered] = /update (\S+) --host-access.* to all users and programs of the host/.exec(advice) ?? [];
  if (entered !== undefined && sender?.host === client.host && from?.settings.network_mode === 'host')
    return true;
  const isOpenedToHosts = advice.includes(`then reach ${containerOf(to)} too`);
  if (isOpenedToHosts && from?.settings.network_mode === 'host') return true;
  if (!advice.includes('in compose.yaml on')) return false;
  // A network is open in both directions, and one of a project has its other services.
  const hasMoved =
    advice.includes('{default: {name:') || [from, to].some((each) => isClient(each) || isServer(each));
  return (isServer(from) && isClient(to)) || (from?.project === to.project && hasMoved);
}

/** Expects that `status` warns only of the mistakes that the layout has. */
async function checkWarnings(layout: Layout, on: string): Promise<void> {
  const justified = justifiedWarnings(layout);
  const read = async (): Promise<readonly Problem[]> => {
    const { problems } = await host(on).agent.status();
    return problems.filter(({ code }) => !justified.includes(code));
  };
  await expect.soft(becomes(`the warnings on ${on} without a reason`, read, [])).resolves.toEqual([]);
}

/** Plants the fault into a connection that always works, if there is one that suits it. Returns false otherwise. */
async function checkFault(application: Application, fault: Fault, draw: () => Question): Promise<boolean> {
  const drawn = Array.from({ length: CANDIDATES.drawn }, draw);
  const suitable = drawn
    .filter((question) => fault.suits({ application, question }))
    .filter((question) => !isAmbiguous(question, application.containers))
    .slice(0, CANDIDATES.tried);
  const responders = await Promise.all(suitable.map((question) => application.connect(question)));
  const question = suitable.find(({ server }, at) =>
    responders[at]?.startsWith(server ? nameOf(server) : 'router'),
  );
  if (question === undefined) return false;

  log(`Planting ${fault.name}`);
  const takeBack = await fault.plant({ application, question });
  const others = drawn.filter(({ client }) => client === question.client).slice(0, EFFORT.duringFault);
  const [outcome] = await Promise.all([
    ask(application, question),
    ...others.map((each) => ask(application, each)),
  ]);
  const conclusion = outcome.answer?.conclusion;
  if (outcome.responder === '' && conclusion?.kind !== 'unknown') {
    checked.causes++;
    expect.soft(conclusion?.code, `${fault.name}: ${describe(outcome)}`).toBe(fault.cause);
  }
  if (hasAdvice(outcome) && conclusion?.code === fault.cause) await followAdvice(application, outcome);
  else {
    await takeBack();
    await application.settle();
    await eventually(
      'the connection works again',
      async () => (await application.connect(question)) || undefined,
    );
  }
  return true;
}

/** The first outcome with each kind of advice, the rarest kind first. */
function oneOfEachKind(outcomes: readonly Outcome[]): readonly Outcome[] {
  const kindOf = ({ answer }: Outcome): string => {
    const { code, fix = '' } = answer?.conclusion ?? {};
    return `${code} ${fix.split(' ', 1)} ${alternativesIn(fix).length}`;
  };
  const kinds = [...groupBy(outcomes.filter(hasAdvice), kindOf).values()];
  return kinds.sort((a, b) => a.length - b.length).map(([first]) => first);
}

test.for(SEEDS)(
  'no verdict, cause or advice is wrong with TSFLANNEL_TEST_SEED=%i',
  { timeout: LAYOUT_MS },
  async (seed, { onTestFinished }) => {
    const random = new Random(seed);
    const hosts = ['a', seed % 5 === 0 ? 'b' : 'c'];
    const generate = seed % 4 === 3 ? generateHealthyLayout : generateLayout;
    const layout = generate(random, hosts, EXCEPTION);
    const application = new Application(host, layout, hosts);
    const isLast = seed === SEEDS.at(-1);
    if (!isLast) onTestFinished(() => application.remove());
    log(JSON.stringify(layout));
    await application.start();
    const draw = (): Question => generateQuestion(random, layout, application.containers, EXTERNAL);
    const [outcomes] = await Promise.all([
      mapLimited(Array.from({ length: EFFORT.questions }, draw), 5, (question) => ask(application, question)),
      ...layout.networks.map(({ name }) => checkEgress(application, name)),
      checkTwoNetworks(application),
    ]);
    await Promise.all(hosts.map((on) => checkWarnings(layout, on)));

    const before = LONG ? await application.openConnections(EXTERNAL) : null;
    // The last layout is not removed, which leaves the regular run time for one fault.
    let faultsLeft = Math.max(EFFORT.faults, Number(isLast));
    for (const fault of LONG ? random.sample(FAULTS, FAULTS.length) : FAULTS) {
      if (faultsLeft > 0 && (await checkFault(application, fault, draw))) faultsLeft--;
    }
    if (before === null) return;
    expect.soft(await openedSince(application, before), 'opened by the advice for faults').toEqual([]);
    for (const { question } of oneOfEachKind(outcomes).slice(0, EFFORT.advice))
      await checkAdvice(application, question);
  },
);

test('at most a tenth of the verdicts are unknown', () => {
  log(`Verdicts: ${JSON.stringify(verdicts)}; compared: ${JSON.stringify(checked)}`);
  expect(verdicts.unknown).toBeLessThanOrEqual((verdicts.works + verdicts.cause + verdicts.unknown) / 10);
  expect(verdicts.works).toBeGreaterThan(0);
  expect(checked.causes).toBeGreaterThan(0);
  expect(checked.onTwoNetworks).toBeGreaterThan(0);
});
