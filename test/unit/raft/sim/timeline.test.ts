import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { Timeline } from '../../../../raft/sim/timeline.ts';

it('the timeline runs events in time order, and simultaneous events in scheduling order', async () => {
  await fc.assert(
    fc.property(fc.array(fc.nat({ max: 20 })), (times) => {
      const timeline = new Timeline();
      const ran: { time: number; order: number; now: number }[] = [];
      for (const [order, time] of times.entries()) {
        timeline.at(time, () => ran.push({ time, order, now: timeline.now }));
      }
      timeline.runUntil(20);
      const expected = times
        .map((time, order) => ({ time, order, now: time }))
        .toSorted((a, b) => a.time - b.time || a.order - b.order);
      expect(ran).toEqual(expected);
    }),
  );
});

it('the timeline runs events scheduled during a run, but none after the end time', () => {
  const timeline = new Timeline();
  const ran: string[] = [];
  timeline.at(5, () => {
    timeline.after(0, () => ran.push('same moment'));
    timeline.after(5, () => ran.push('at the end'));
    timeline.after(6, () => ran.push('beyond'));
    timeline.at(1, () => ran.push('in the past is now'));
  });
  timeline.runUntil(10);
  expect(ran).toEqual(['same moment', 'in the past is now', 'at the end']);
  expect(timeline.now).toBe(10);
  timeline.runUntil(11);
  expect(ran.at(-1)).toBe('beyond');
});
