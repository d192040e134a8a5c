/**
 * nftables in memory: `nft` for the commands that tsflannel writes, and the kernel's events. It keeps rules as text and does
 * not evaluate them, so a test adds the records that packets would leave.
 */

import type { Family } from '../../../src/lib/net/ip.ts';
import { ipToBytes, toIp } from '../../../src/lib/net/ip.ts';
import type { ExecResult } from '../../../src/linux/firewall/exec.ts';
import { CONTAINER_TABLES, type TableFamily } from '../../../src/linux/firewall/nft/nft-description.ts';
import { FAMILY_WORDS } from '../../../src/linux/firewall/nft/nft-text.ts';
import type { RuleChanges } from '../../../src/linux/firewall/ruleset-watch.ts';
import { IP_PROTOCOL } from '../../../src/linux/netlink/conntrack/conntrack.ts';
import {
  type ExpiringElement,
  NFPROTO,
  type SetName,
  type TableInfo,
} from '../../../src/linux/netlink/firewall/nftables.ts';

/** A set, map or chain. */
interface Block {
  readonly keyword: string;
  /** The declaration of a set, or the hook of a base chain. */
  head: readonly string[];
  /** The elements or the rules. */
  items: readonly string[];
}

/** The blocks of each table by name. A table's key is its family and name, as in `ip tsflannel`. */
type Tables = Map<string, Map<string, Block>>;

/** A packet that a rule has recorded in a set. */
export interface RecordedPacket {
  readonly from: string;
  readonly to: string;
  /** Left out for a ping. */
  readonly port?: number;
  readonly protocol?: 'tcp' | 'udp';
  readonly packets?: number;
  readonly ageMs?: number;
}

const TABLE_TEXT = /^table (\w+ \S+) \{\n(.*?)^\}$/ms;
const BLOCK_TEXT = /^\t(set|map|chain) (\S+) \{\n(.*?)^\t\}$/gms;
const STATEMENT = /^table \w+ \S+ \{\n.*?^\}$|^[^\n]+$/gms;
const UNIT_MS: Readonly<Record<string, number>> = { s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

export class FakeNftables implements RuleChanges {
  /** The input of each accepted transaction, in order. */
  readonly transactions: string[] = [];
  /** nft refuses the transactions that match. */
  refuses: RegExp | null = null;
  #tables: Tables = new Map();
  #generation = 0;
  #hostGeneration = 0;
  readonly #versions = new Map<string, number>();
  /** The details of recorded elements, by table, set and element. */
  readonly #records = new Map<string, RecordedPacket>();
  readonly #listeners = new Set<() => void>();

  /** A table as nft lists it; empty if there is none. */
  text(name: string, family: TableFamily = 'ip'): string {
    return this.#listing(`${family} ${name}`) ?? '';
  }

  /** The elements of a set, or the rules of a chain; none if it does not exist. */
  items(table: string, name: string, family: TableFamily = 'ip'): readonly string[] {
    return this.#tables.get(`${family} ${table}`)?.get(name)?.items ?? [];
  }

  /** Runs a script as another program would. Throws if nft refuses it. */
  load(script: string): void {
    const { code, stderr } = this.run(['nft', '-f', '-'], script);
    if (code !== 0) throw new Error(stderr);
  }

  /** Adds to a set what a rule records of a packet. Throws if there is no such set. */
  record(table: string, set: string, packet: RecordedPacket, family: TableFamily = 'ip'): void {
    const block = blockOf(this.#tables, `${family} ${table}`, set);
    const { from, to, port, protocol = 'tcp' } = packet;
    const element = [from, to, ...(port === undefined ? [] : [IP_PROTOCOL[protocol], port])].join(' . ');
    block.items = [...new Set([...block.items, element])];
    this.#records.set(`${family} ${table} ${set} ${element}`, packet);
  }

  readExpiringElements({ family, table, set }: SetName): readonly ExpiringElement[] | null {
    const block = this.#tables.get(`${family} ${table}`)?.get(set);
    if (block === undefined) return null;
    const [, count, unit = ''] = /^timeout (\d+)(\w)$/m.exec(block.head.join('\n')) ?? [];
    const timeoutMs = Number(count) * (UNIT_MS[unit] ?? 0);
    return block.items.map((element) => {
      const { packets = 1, ageMs = 0 } = this.#records.get(`${family} ${table} ${set} ${element}`) ?? {};
      return { key: keyOf(element), packets, expiresMs: timeoutMs - ageMs };
    });
  }

  /** Runs `nft` with these words. */
  run(argv: readonly string[], input = ''): ExecResult {
    // Only a real nft can judge a saved ruleset.
    if (argv.includes('--check')) return done('');
    const command = argv.filter((word) => !word.startsWith('--')).join(' ');
    if (command === 'nft -f -') return this.#transact(input);
    const keys = [...this.#tables.keys()];
    if (command === 'nft list flowtables') return done(keys.map((key) => `table ${key} {\n}\n`).join(''));
    if (command === 'nft list ruleset') return done(keys.map((key) => this.#listing(key)).join(''));
    const listing = this.#listing(command.replace(/^nft .*list table /, ''));
    return listing === null ? refused('No such file or directory') : done(listing);
  }

  /** Counts a transaction of iptables-nft, which the kernel reports like any other. */
  noteIptablesChange(): void {
    this.#noteTransaction(['ip filter']);
  }

  hostState(): string {
    return `${this.#hostGeneration}\n`;
  }

  iptablesState(): string {
    return `${this.versionOf('ip', 'filter')}\n`;
  }

  servicesState(): string {
    return '';
  }

  /** Changes to iptables name no chain here, so all of them count. */
  ignoreChains(): void {}

  hasManyForeignRanges(): boolean {
    return false;
  }

  async misprints(): Promise<ReadonlyMap<string, never>> {
    return new Map<string, never>();
  }

  legacyTables(): readonly never[] {
    return [];
  }

  versionOf(family: Family | TableFamily, name: string): number {
    return this.#versions.get(`${family} ${name}`) ?? 0;
  }

  generation(): number {
    return this.#generation;
  }

  lacksTable(family: Family | TableFamily, name: string): boolean {
    return !this.#tables.has(`${typeof family === 'number' ? FAMILY_WORDS[family].ip : family} ${name}`);
  }

  isEmptySet(name: SetName): boolean {
    return this.#tables.get(`${name.family} ${name.table}`)?.get(name.set)?.items.length === 0;
  }

  tables(): readonly TableInfo[] {
    return [...this.#tables.keys()].map((key) => {
      const [family, name = ''] = key.split(' ');
      return {
        family: NFPROTO[family as TableFamily],
        name,
        handle: 0,
        objects: this.#tables.get(key)?.size ?? 0,
      };
    });
  }

  lacksLegacyTables(): boolean {
    return true;
  }

  takeSettingChange(): boolean {
    return false;
  }

  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Ends one agent's watch. The tables stay. */
  close(): void {
    this.#listeners.clear();
  }

  /** Applies all statements of a script, or none. */
  #transact(script: string): ExecResult {
    if (this.refuses?.test(script)) return refused('Could not process rule: Operation not supported');
    const tables = structuredClone(this.#tables);
    const touched = new Set<string>();
    try {
      for (const [statement] of script.matchAll(STATEMENT))
        for (const key of apply(tables, statement)) touched.add(key);
    } catch (error) {
      return refused((error as Error).message);
    }
    this.#tables = tables;
    this.transactions.push(script);
    this.#noteTransaction([...touched]);
    return done('');
  }

  #noteTransaction(touched: readonly string[]): void {
    this.#generation += 1;
    for (const key of touched) this.#versions.set(key, (this.#versions.get(key) ?? 0) + 1);
    const followsContainers = (key: string): boolean =>
      CONTAINER_TABLES.some((name) => key.endsWith(` ${name}`));
    if (!touched.every(followsContainers)) this.#hostGeneration += 1;
    setImmediate(() => {
      for (const listener of [...this.#listeners]) listener();
    });
  }

  #listing(key: string): string | null {
    const table = this.#tables.get(key);
    if (table === undefined) return null;
    const blocks = [...table].map(([name, { keyword, head, items }]) => {
      const isElements = keyword !== 'chain' && items.length > 0;
      const lines = [...head, ...(isElements ? [`elements = { ${items.join(', ')} }`] : items)];
      return `\t${keyword} ${name} {\n${lines.map((line) => `\t\t${line}\n`).join('')}\t}\n`;
    });
    return `table ${key} {\n${blocks.join('\n')}}\n`;
  }
}

/** Applies one statement, and returns the keys of the tables that it has touched. */
function apply(tables: Tables, statement: string): readonly string[] {
  if (statement === 'flush ruleset') {
    const keys = [...tables.keys()];
    tables.clear();
    return keys;
  }
  const [, declared, body = ''] = TABLE_TEXT.exec(statement) ?? /^table (\w+ \S+)$/.exec(statement) ?? [];
  if (declared !== undefined) {
    tables.set(declared, withBlocks(tables.get(declared) ?? new Map(), body));
    return [declared];
  }

  const [, verb, owner = '', chain = '', rule = ''] =
    /^(add|insert) rule (\w+ \S+) (\S+) (.*)$/.exec(statement) ?? [];
  if (verb !== undefined) {
    const block = blockOf(tables, owner, chain);
    block.items = verb === 'add' ? [...block.items, rule] : [rule, ...block.items];
    return [owner];
  }

  const [, command, key = '', name = '', list = ''] =
    /^(\w+ \w+) (\w+ \S+)(?: (\S+))?(?: \{ (.*) \})?$/.exec(statement) ?? [];
  const table = tables.get(key);
  if (table === undefined) throw new Error(`No such file or directory: ${statement}`);
  switch (command) {
    case 'delete table':
      tables.delete(key);
      break;
    case 'flush table':
      for (const block of table.values()) if (block.keyword === 'chain') block.items = [];
      break;
    case 'flush chain':
    case 'flush set':
    case 'flush map':
      blockOf(tables, key, name).items = [];
      break;
    case 'delete chain':
    case 'delete set':
      blockOf(tables, key, name);
      table.delete(name);
      break;
    case 'add element':
    case 'delete element':
      changeElements(blockOf(tables, key, name), command, list.split(', '));
      break;
    default:
      throw new Error(`syntax error: ${statement}`);
  }
  return [key];
}

/** Adds the blocks of a table's text. Rules and elements are appended to those of an existing block. */
function withBlocks(table: Map<string, Block>, body: string): Map<string, Block> {
  for (const [, keyword = '', name = '', content = ''] of body.matchAll(BLOCK_TEXT)) {
    const lines = content.split('\n').flatMap((line) => line.trim() || []);
    const isHead = (line: string): boolean =>
      keyword === 'chain' ? /^type \w+ hook /.test(line) : !line.startsWith('elements = ');
    const block = table.get(name) ?? { keyword, head: lines.filter(isHead), items: [] };
    const added = lines.filter((line) => !isHead(line));
    const elements = added.flatMap((line) => line.slice('elements = { '.length, -' }'.length).split(', '));
    block.items =
      keyword === 'chain' ? [...block.items, ...added] : [...new Set([...block.items, ...elements])];
    table.set(name, block);
  }
  return table;
}

function changeElements(set: Block, command: string, elements: readonly string[]): void {
  if (command === 'add element') {
    set.items = [...new Set([...set.items, ...elements])];
    return;
  }
  const missing = elements.find((element) => !set.items.includes(element));
  if (missing !== undefined) throw new Error(`No such file or directory: element ${missing}`);
  set.items = set.items.filter((element) => !elements.includes(element));
}

function blockOf(tables: Tables, key: string, name: string): Block {
  const block = tables.get(key)?.get(name);
  if (block === undefined) throw new Error(`No such file or directory: ${key} ${name}`);
  return block;
}

/** The kernel's key for `SOURCE . DESTINATION . PROTOCOL . PORT` or a beginning of that, whose parts are padded to four bytes. */
function keyOf(element: string): Buffer {
  const parts = element.split(' . ');
  const [protocol, port] = parts.slice(2);
  const addresses = parts.slice(0, 2).map((ip) => ipToBytes(toIp(ip)));
  if (protocol === undefined) return Buffer.concat(addresses);
  const rest = Buffer.alloc(8);
  rest.writeUInt8(Number(protocol), 0);
  rest.writeUInt16BE(Number(port), 4);
  return Buffer.concat([...addresses, rest]);
}

function done(stdout: string): ExecResult {
  return { code: 0, stdout, stderr: '' };
}

function refused(reason: string): ExecResult {
  return { code: 1, stdout: '', stderr: `Error: ${reason}` };
}
