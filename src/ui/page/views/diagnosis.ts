/** `why` and `doctor` in the details: how they are started, and their results. */

import type { ReportedCheck } from '../../../api/checks.ts';
import type { Conclusion } from '../../../api/why.ts';
import { type Content, h } from '../element.ts';
import { count } from '../model/words.ts';
import { note, quiet, section } from './parts.ts';
import type { Diagnosis, Screen } from './screen.ts';

const CONCLUSION_TONES = { works: 'good', cause: 'bad', unknown: 'warn' } as const;

function result<T>({ results }: Screen, kind: Diagnosis, show: (value: T) => Content): Content {
  const found = results[kind];
  const content = (): Content => {
    if (found === undefined) return null;
    if (found === 'running') return h('p', {}, quiet('Checking…'));
    return 'failure' in found ? note('warn', found.failure) : show(found.value as T);
  };
  return h('div', { role: 'status', class: kind }, content());
}

export function whyResult(screen: Screen): Content {
  return result<Conclusion>(screen, 'why', (found) => note(CONCLUSION_TONES[found.kind], found));
}

/**
 * The form that runs `why` on the host with the id `host`. The user picks the source address from `sources`;
 * without any, `why` runs for any container there.
 */
export function whyForm(
  screen: Screen,
  subject: string,
  host: string,
  sources: readonly { readonly network: string; readonly address: string }[] = [],
): Content {
  const onsubmit = (event: Event): void => {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    screen.diagnose('why', { q: `${form.get('target')}`, host, from: `${form.get('from') ?? ''}` });
  };
  const options = sources.map(({ network, address }) =>
    h('option', { key: address, value: address }, `from ${address} on ${network}`),
  );
  const input = {
    name: 'target',
    required: true,
    maxlength: 200,
    autocapitalize: 'off',
    spellcheck: 'false',
  };
  return section(
    `Can ${subject} reach…`,
    h(
      'form',
      { onsubmit },
      h('select', { name: 'from', 'aria-label': 'Source address', hidden: sources.length < 2 }, options),
      h('input', { ...input, placeholder: 'db:5432 or 10.5.42.7', 'aria-label': 'Name or address' }),
      h('button', { type: 'submit', class: 'button' }, 'Run why'),
    ),
    whyResult(screen),
  );
}

export function doctor(screen: Screen, host: string): Content {
  const onclick = (): void => screen.diagnose('checks', { q: host });
  return section(
    'Docker, firewall and kernel settings',
    h('button', { type: 'button', class: 'button', onclick }, 'Run doctor'),
    result<readonly ReportedCheck[]>(screen, 'checks', (checks) => {
      const inState = (wanted: ReportedCheck['state']): number =>
        checks.filter(({ state }) => state === wanted).length;
      const skipped = inState('skipped') === 0 ? '' : `, ${inState('skipped')} skipped`;
      return [
        checks
          .flatMap(({ findings }) => findings.filter(({ explainedBy }) => explainedBy === undefined))
          .map((finding) => note(finding.severity === 'error' ? 'bad' : 'warn', finding)),
        note('good', { text: `${count(inState('ok'), 'check')} passed${skipped}.`, fix: '' }),
      ];
    }),
  );
}
