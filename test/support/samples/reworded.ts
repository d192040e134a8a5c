/** Rewords problems, to show that no decision depends on their words. */
import type { Problem } from '../../../src/api/status.ts';

/**
 * Returns the problem in other words: each word is spelled backwards and each number changes. Only the names and
 * addresses of the hosts that it is about stay, as they would in any wording.
 */
export function reworded(problem: Problem): Problem {
  const reword = (text: string): string =>
    text.replace(/\w(?:[\w.-]*\w)?/g, (word) => {
      const stays = problem.peers?.includes(word) || /^\d+(\.\d+){3}$/.test(word);
      return stays ? word : `${[...word].reverse().join('')}x`;
    });
  return { ...problem, text: reword(problem.text), fix: reword(problem.fix) };
}
