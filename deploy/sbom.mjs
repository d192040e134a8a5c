// Prints the bill of materials (CycloneDX, JSON) of an installed package: node deploy/sbom.mjs DIR [NAME@VERSION...].
// The names are further components, such as Node. The date and serial number that npm writes are made reproducible.
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';

const [directory, ...extra] = process.argv.slice(2);
const text = execFileSync('npm', ['sbom', '--omit=dev', '--sbom-format=cyclonedx', '--package-lock-only'], {
  cwd: directory,
  encoding: 'utf8',
  maxBuffer: 64 << 20,
});
const bill = JSON.parse(text);
bill.metadata.timestamp = new Date(Number(process.env.SOURCE_DATE_EPOCH ?? 0) * 1000).toISOString();
for (const each of extra) {
  const [name, version] = each.split('@');
  bill.components.push({ 'bom-ref': each, type: 'platform', name, version, purl: `pkg:generic/${each}` });
}
delete bill.serialNumber;
const hash = createHash('sha256').update(JSON.stringify(bill)).digest('hex');
const uuid = hash.replace(/^(.{8})(.{4}).(.{3}).(.{3})(.{12}).*/, '$1-$2-8$3-8$4-$5');
process.stdout.write(`${JSON.stringify({ ...bill, serialNumber: `urn:uuid:${uuid}` }, null, 2)}\n`);
