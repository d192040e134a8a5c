/** Debian's Chromium without a window, for tests of the web UI and for its pictures. */
import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type Browser, chromium, type Page } from 'playwright-core';
import type { Agent } from './lab/agent.ts';

const CHROMIUM = '/usr/bin/chromium';

export async function startBrowser(executablePath = CHROMIUM): Promise<Browser> {
  if (!existsSync(CHROMIUM))
    throw new Error(`${CHROMIUM} is missing; run deploy/verify.sh --full, which installs it`);
  // The tests run as root, for whom Chromium's sandbox does not work.
  return await chromium.launch({ executablePath, args: ['--no-sandbox', '--disable-gpu'] });
}

/** Shows an application's map, which may have unfolded by itself. */
export async function unfold(page: Page, name: string): Promise<void> {
  await page.getByRole('button', { name, exact: true }).evaluate((button: HTMLElement) => {
    if (button.ariaExpanded === 'false') button.click();
  });
}

/** Runs `tsflannel ui` on a host of a lab, and opens it. The caller closes the browser. */
export async function openUi(agent: Agent): Promise<{ readonly browser: Browser; readonly page: Page }> {
  const { host } = agent;
  // The web UI is served on the host's loopback, so Chromium has to run in that host's namespace.
  const wrapper = join(host.directory, 'chromium');
  writeFileSync(wrapper, `#!/bin/sh\nexec ip netns exec ${host.netns} ${CHROMIUM} "$@"\n`, {
    mode: 0o755,
  });
  const program = host.start(agent.commandLine(['ui', '--json']), { env: agent.env });
  const browser = await startBrowser(wrapper);
  const page = await browser.newPage();
  page.setDefaultTimeout(60_000);
  await page.goto(JSON.parse(await program.line(/"url"/)).url);
  return { browser, page };
}
