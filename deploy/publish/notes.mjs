// Prints the notes of a release from the changelog: node deploy/publish/notes.mjs TAG REPOSITORY-URL, in a clone.
// Fails unless the tag is the version of package.json, and the changelog has a section for it.
import { readFileSync } from 'node:fs';

/** Other characters would not survive in the name of a file, an image or a Debian version. */
const TAG = /^v(\d+\.\d+\.\d+)(-[0-9A-Za-z.]+)?$/;
/** GitHub's limit for the notes of a release. */
const NOTES_CHARS_MAX = 125_000;

const [tag, repository] = process.argv.slice(2);
if (repository === undefined) fail('usage: node deploy/publish/notes.mjs TAG REPOSITORY-URL');

const [, release] = TAG.exec(tag) ?? fail(`The tag ${tag} is no version. Write it as v1.2.3 or v1.2.3-rc.1.`);
const { version } = JSON.parse(readFileSync('package.json', 'utf8'));
if (tag !== `v${version}`) fail(`The tag is ${tag}, but package.json has ${version}. Tag a commit with that version.`);

// A candidate without a section of its own has the notes of the release that it precedes.
const section = sectionOf(version) || sectionOf(release);
if (!section) fail(`CHANGELOG.md has no notes for ${version}. Add them under "## ${release}".`);

const notes = withAbsoluteLinks(unwrapped(section));
if (notes.length > NOTES_CHARS_MAX) fail(`The notes have over ${NOTES_CHARS_MAX} characters. Shorten them.`);
process.stdout.write(`${notes}\n`);

function sectionOf(heading) {
  const sections = readFileSync('CHANGELOG.md', 'utf8').split(/^## /m);
  return sections.find((each) => each.startsWith(`${heading}\n`))?.slice(heading.length).trim();
}

/** GitHub shows each line break of a release's notes, so this joins the lines of a paragraph or a list item. */
function unwrapped(text) {
  const proseAndCode = text.split(/(^ *```.*?```$)/ms);
  const continuation = /(?<=^[^#|\n].*)\n *(?![-*] |\d+\. |[#|])(?=\S)/gm;
  return proseAndCode.map((part, index) => (index % 2 === 0 ? part.replaceAll(continuation, ' ') : part)).join('');
}

/** The notes are shown outside the repository's tree, where a relative link leads nowhere. */
function withAbsoluteLinks(text) {
  return text.replaceAll(
    /\]\(([^)#:]*)(#[^)]*)?\)/g,
    (_, path, heading = '') => `](${repository}/blob/${tag}/${path || 'CHANGELOG.md'}${heading})`,
  );
}

function fail(message) {
  process.stderr.write(`${message}\n`);
  process.exit(1);
}
