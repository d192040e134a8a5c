/** Debian's Chromium without a window, for tests of the web UI and for its pictures. */
import { type Browser, chromium } from 'playwright-core';

export async function startBrowser(executablePath = '/usr/bin/chromium'): Promise<Browser> {
  // The tests run as root, for whom Chromium's sandbox does not work.
  return await chromium.launch({ executablePath, args: ['--no-sandbox', '--disable-gpu'] });
}
