import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { ChecksumWatch, type TunnelPath } from '../../../../src/dataplane/tunnels/checksum-offload.ts';
import { type Ip, toIp } from '../../../../src/lib/net/ip.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';

const SYN_MS = 10;

function tunnel(number: number): TunnelPath {
  return { device: 'flannel.1', from: toIp('10.5.1.0'), to: toIp(`10.5.${number}.0`) };
}

beforeEach(() => void vi.useFakeTimers());
afterEach(() => vi.useRealTimers());

class Host implements AsyncDisposable {
  /** Null if there is no such device. */
  offload: boolean | null = true;
  readonly switched: boolean[] = [];
  readonly asked: Ip[] = [];
  answers: (offload: boolean, to: Ip) => boolean = () => true;
  readonly watch: ChecksumWatch;

  constructor() {
    this.watch = new ChecksumWatch({
      offload: {
        checksumOffload: () => this.offload,
        setChecksumOffload: (_, on) => {
          if (this.offload === null) return false;
          if (on !== this.offload) this.switched.push(on);
          this.offload = on;
          return true;
        },
      },
      answersSyn: async (_, to, signal) => {
        this.asked.push(to);
        await new Promise((resolve) => setTimeout(resolve, SYN_MS));
        return !signal.aborted && this.answers(this.offload === true, to);
      },
      log: recordingLog().log,
    });
  }

  /** Passes the tunnels to these peers again and again, as the data plane does. */
  async check(...numbers: readonly number[]): Promise<readonly string[]> {
    for (let i = 0; i < 3; i++) {
      this.watch.setTunnels(numbers.map(tunnel));
      await vi.advanceTimersByTimeAsync(10 * SYN_MS);
    }
    return this.watch.problems.map(({ code }) => code);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.watch.close();
  }
}

test('the checksum offload test runs once on a working path and never changes the device', async () => {
  await using host = new Host();
  expect(await host.check(2, 3)).toEqual([]);
  expect([host.switched, host.asked.length]).toEqual([[], 2]);
});

test('one responding peer is enough for the offload test, even if others drop the SYN', async () => {
  await using host = new Host();
  host.answers = (_, to) => to === '10.5.4.0';
  expect(await host.check(2, 3, 4)).toEqual([]);
  expect(host.switched).toEqual([]);
});

test('offload is turned off and reported for a NIC that corrupts checksums', async () => {
  await using host = new Host();
  host.answers = (offload) => !offload;
  expect(await host.check(2)).toEqual(['checksum-offload-broken']);
  expect(host.offload).toBe(false);
  expect(host.watch.problems[0]).toMatchObject({ severity: 'warning' });
});

test('broken offload is turned off on a recreated device without another test', async () => {
  await using host = new Host();
  host.answers = (offload) => !offload;
  await host.check(2);
  const asked = host.asked.length;
  host.offload = true;
  expect(await host.check(2)).toEqual(['checksum-offload-broken']);
  expect([host.offload, host.asked.length]).toEqual([false, asked]);
});

test('if no peer responds to the offload test, the device is unchanged and only new peers are tested', async () => {
  await using host = new Host();
  host.answers = () => false;
  expect(await host.check(2)).toEqual([]);
  expect([host.offload, host.switched]).toEqual([true, [false, true]]);
  const asked = host.asked.length;
  await host.check(2);
  expect(host.asked).toHaveLength(asked);
  host.answers = (_, to) => to === '10.5.3.0';
  expect(await host.check(2, 3)).toEqual([]);
  expect(host.asked.slice(asked)).toEqual(['10.5.3.0']);
});

test('the offload test stops after twelve unresponsive peers', async () => {
  await using host = new Host();
  host.answers = () => false;
  for (let number = 2; number < 100; number++) await host.check(number);
  expect(new Set(host.asked).size).toBe(12);
  expect(host.offload).toBe(true);
});

test('offload that was already off stays off and is reported, and is tested once it is turned on', async () => {
  await using host = new Host();
  host.offload = false;
  expect(await host.check(2)).toEqual(['checksum-offload-off']);
  expect([host.asked, host.switched]).toEqual([[], []]);
  host.offload = true;
  expect(await host.check(2)).toEqual([]);
  expect(host.asked).toHaveLength(1);
});

test("closing the offload monitor during a test restores the device's setting", async () => {
  const host = new Host();
  host.answers = (offload) => !offload;
  host.watch.setTunnels([tunnel(2)]);
  await vi.advanceTimersByTimeAsync(1.5 * SYN_MS);
  expect(host.offload).toBe(false);
  await Promise.all([host.watch.close(), vi.advanceTimersByTimeAsync(10 * SYN_MS)]);
  expect(host.offload).toBe(true);
  await host.check(3);
  expect(host.asked).not.toContain('10.5.3.0');
});

test('the offload test is skipped if the device does not exist', async () => {
  await using host = new Host();
  host.offload = null;
  expect(await host.check(2)).toEqual([]);
  expect(host.asked).toEqual([]);
});

test('offload counts as broken only after two rounds in which a SYN gets a reply with offload off but not with it on', async () => {
  for (let answered = 0; answered < 16; answered++) {
    await using host = new Host();
    host.answers = () => ((answered >> (host.asked.length - 1)) & 1) === 1;
    const isBroken = answered === 0b1010;
    expect(await host.check(2)).toEqual(isBroken ? ['checksum-offload-broken'] : []);
    expect(host.offload).toBe(!isBroken);
    if (isBroken) expect(host.switched).toEqual([false, true, false]);
    // Once a SYN with the offload on is answered, no further peer is asked.
    const isGood = (answered & 0b1) === 0b1 || (answered & 0b111) === 0b110;
    await host.check(2, 3);
    expect(host.asked.includes(toIp('10.5.3.0'))).toBe(!isGood && !isBroken);
  }
});
