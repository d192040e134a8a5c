import { describe, expect, it } from 'vitest';
import { matchMember, memberToChange } from '../../../../../src/cluster/state/members/member-match.ts';
import {
  acquireCommand,
  cluster,
  joinCommand,
  member,
  node,
} from '../../../../support/samples/cluster-state.ts';

const members = ['web', 'web-2', 'db'].map((name, i) => member(i + 1, { name }));

describe('the HOST argument', () => {
  const match = (text: string): string => {
    const found = matchMember(members, text);
    return found.ok ? found.member.name : found.refusal.code;
  };
  it('matches a full name or id, even if that is a prefix of another', () => {
    expect(match('web')).toBe('web');
    expect(match(members[2]?.nodeId ?? '')).toBe('db');
  });
  it('matches a unique prefix of a name or id', () => {
    expect(match('d')).toBe('db');
    expect(match('web-')).toBe('web-2');
    expect(match(members[0]?.nodeId.slice(0, 8) ?? '')).toBe('web');
  });
  it("matches a member's full address", () => {
    expect(match(members[2]?.address ?? '')).toBe('db');
    expect(match(members[2]?.address.slice(0, -1) ?? '')).toBe('no-such-member');
  });
  it('matches a whole name in another case, if nothing else matches and the result is unique', () => {
    const mixed = ['NAS', 'nas-2', 'Pi', 'PI', 'all'].map((name, i) => member(i + 1, { name }));
    const found = ['Nas', 'nas', 'NAS-2', 'Na', 'Pi', 'pi', 'ALL'].map((text) => matchMember(mixed, text));
    expect(found.map((each) => (each.ok ? each.member.name : each.refusal.code))).toEqual([
      'NAS',
      'nas-2',
      'nas-2',
      'no-such-member',
      'Pi',
      'ambiguous-member',
      'no-such-member',
    ]);
  });
  it('is rejected if it matches no member or several', () => {
    expect(match('x')).toBe('no-such-member');
    expect(match('')).toBe('no-such-member');
    expect(match('we')).toBe('ambiguous-member');
    const found = matchMember(members, 'we');
    expect(found.ok ? '' : found.refusal).toMatchObject({
      exitCode: 2,
      text: '"we" is ambiguous: it matches web, web-2.',
    });
  });
});

it("a former host's name is not treated as a prefix of other hosts' names", () => {
  const replica = cluster(2);
  replica.expect('acquired', acquireCommand(2));
  const { time } = replica.state;
  replica.expect('member-removed', { kind: 'member-remove', time, nodeId: node(2), keepsLease: false });
  for (const n of [20, 21]) {
    replica.expect('joined', joinCommand(n));
    expect(memberToChange(replica.state, 'host-2')).toMatchObject({ refusal: { code: 'no-such-member' } });
  }
});
