// Prints the bill of materials (CycloneDX, JSON) of an installed package: node deploy/release/sbom.mjs DIR NODE-VERSION.
// The same package always gives the same bytes.
import { execFileSync } from 'node:child_process';
import { hash } from 'node:crypto';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { PAGE_PACKAGES } from '../build/page-packages.mjs';

const [directory, nodeVersion] = process.argv.slice(2);
process.chdir(directory);

// Not with --omit=dev: npm would then drop yaml, which is also a peer dependency of a development tool.
const bill = JSON.parse(
  execFileSync('npm', ['sbom', '--sbom-format=cyclonedx', '--package-lock-only'], { maxBuffer: 64 << 20 }),
);
const root = bill.metadata.component['bom-ref'];
keepShippedPackages();

const binding = bill.components.find(({ name }) => name === 'classic-level')['bom-ref'];
addPart(root, { type: 'platform', name: 'node', version: nodeVersion }, 'MIT');
addPart(binding, { type: 'library', name: 'leveldb', version: levelDbVersion() }, 'BSD-3-Clause');
// classic-level does not record which version of Snappy it has copied.
addPart(binding, { type: 'library', name: 'snappy' }, 'BSD-3-Clause');

bill.metadata.timestamp = new Date(Number(process.env.SOURCE_DATE_EPOCH ?? 0) * 1000).toISOString();
delete bill.serialNumber;
process.stdout.write(`${JSON.stringify({ ...bill, serialNumber: serialNumberOf(bill) }, null, 2)}\n`);

/** Drops the development tools, and the binaries for other platforms. */
function keepShippedPackages() {
  const { packages } = JSON.parse(readFileSync('package-lock.json', 'utf8'));
  const shipped = new Set([root]);
  for (const [path, { version, dev, optional }] of Object.entries(packages)) {
    const isInstalled = !dev && (!optional || existsSync(path));
    if (isInstalled || PAGE_PACKAGES.includes(path)) shipped.add(`${path.split('node_modules/').at(-1)}@${version}`);
  }

  bill.components = bill.components
    .filter((component) => shipped.has(component['bom-ref']))
    .map((component) => ({
      ...component,
      // Scanners skip a component that is marked as optional, or as needed only for development.
      scope: 'required',
      properties: component.properties.filter(({ name }) => name !== 'cdx:npm:package:development'),
    }));
  bill.dependencies = bill.dependencies
    .filter(({ ref }) => shipped.has(ref))
    .map(({ ref, dependsOn }) => ({ ref, dependsOn: dependsOn.filter((each) => shipped.has(each)) }));
}

/** Adds a component that is no npm package, as a dependency of `owner`. */
function addPart(owner, part, licence) {
  const ref = part.version === undefined ? part.name : `${part.name}@${part.version}`;
  bill.components.push({ 'bom-ref': ref, ...part, purl: `pkg:generic/${ref}`, licenses: [{ license: { id: licence } }] });
  bill.dependencies.find((each) => each.ref === owner).dependsOn.push(ref);
}

/** classic-level has the sources of its binary in a folder such as leveldb-1.20. */
function levelDbVersion() {
  const folders = readdirSync('node_modules/classic-level/deps/leveldb');
  return folders.find((name) => name.startsWith('leveldb-')).slice('leveldb-'.length);
}

/** A UUID that follows from the content, where npm's is random. */
function serialNumberOf(content) {
  const digest = hash('sha256', JSON.stringify(content));
  return `urn:uuid:${digest.replace(/^(.{8})(.{4}).(.{3}).(.{3})(.{12}).*/, '$1-$2-8$3-8$4-$5')}`;
}
