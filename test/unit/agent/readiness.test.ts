import { expect, onTestFinished, test, vi } from 'vitest';
import type { HostNetwork } from '../../../src/agent/network/host-network.ts';
import { Readiness } from '../../../src/agent/readiness.ts';

const ADDRESS = '100.64.0.1';
const SERVICE = { NOTIFY_SOCKET: '/run/systemd/notify' };

test.each([
  { when: 'the address is gone', addresses: [], environment: {}, selection: null, starts: true },
  {
    when: "the service's option matches no interface",
    addresses: [ADDRESS],
    environment: SERVICE,
    selection: null,
    starts: true,
  },
  {
    when: "a command's option is mistyped",
    addresses: [ADDRESS],
    environment: {},
    selection: null,
    starts: false,
  },
  {
    when: 'only the data plane is slow',
    addresses: [ADDRESS],
    environment: SERVICE,
    selection: {},
    starts: false,
  },
])(
  'Docker may start without the data plane when $when: $starts',
  async ({ addresses, environment, selection, starts }) => {
    vi.useFakeTimers();
    onTestFinished(() => void vi.useRealTimers());
    const readiness = new Readiness();
    const onReady = vi.fn();
    void readiness.reached.then(onReady);
    readiness.limitWaitForInterface({
      watcher: { selection, addresses: new Set(addresses) },
      dataPlane: { snapshot: { own: { attributes: { publicIp: ADDRESS } } } },
      system: { environment },
    } as unknown as HostNetwork);
    await vi.advanceTimersByTimeAsync(14_999);
    expect(onReady).not.toHaveBeenCalled();
    await vi.advanceTimersByTimeAsync(1);
    expect(onReady).toHaveBeenCalledTimes(starts ? 1 : 0);
  },
);

test('an agent that is stopped early advises a start that lasts over a reboot', async () => {
  const readiness = new Readiness();
  readiness.stop();
  await expect(readiness.reached).rejects.toMatchObject({
    refusal: { fix: expect.stringContaining('"systemctl enable --now tsflannel"') },
  });
});
