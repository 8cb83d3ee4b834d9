/**
 * Puts similar functions of a module next to each other, because gzip looks only 32 KiB back. Reads
 * the text format of `wasm-opt`, where calls use names, and rewrites the file.
 */
import { readFileSync, writeFileSync } from "node:fs";

/** Lines in a row that count as one piece of code. */
const PIECE_LINES = 2;
/** A piece that more functions have is always nearby. */
const SHARERS_MAX = 600;
/** The weight of earlier functions fades with this many lines. */
const WINDOW_LINES = 6_000;

const [, , path = ""] = process.argv;
/** @type {string[]} */
const functions = [];
const rest = readFileSync(path, "utf8").replace(/^ \(func .*\n(?: {2}.*\n)* \)\n/gm, (text) => {
  functions.push(text);
  return "";
});

/** @type {Map<string | undefined, number>} */
const calls = new Map();
for (const [, name] of functions.join().matchAll(/\(call ([^\s)]+)/g))
  calls.set(name, (calls.get(name) ?? 0) + 1);
const countCalls = (/** @type {string} */ text) => calls.get(text.split(/\s/, 3)[2]) ?? 0;
// The first 128 functions, with the imported ones, have an index of one byte.
functions.sort((one, other) => countCalls(other) - countCalls(one));
let ordered = functions.splice(0, 129 - rest.split("(import ").length).join("");

const entries = functions.map((text) => {
  const lines = text.split("\n").map((line) => line.trim());
  const code = lines.filter((line) => line !== ")");
  const pieces = new Set(code.map((_, at) => code.slice(at, at + PIECE_LINES).join()));
  return { text, pieces, score: 0 };
});
/** @type {Map<string, typeof entries>} */
const sharers = new Map();
for (const entry of entries) {
  for (const piece of entry.pieces) {
    if (!sharers.get(piece)?.push(entry)) sharers.set(piece, [entry]);
  }
}

while (entries.length > 0) {
  const next = entries.reduce((best, entry) => (entry.score > best.score ? entry : best));
  entries.splice(entries.indexOf(next), 1);
  ordered += next.text;
  for (const entry of entries) entry.score *= WINDOW_LINES / (WINDOW_LINES + next.pieces.size);
  for (const piece of next.pieces) {
    const others = sharers.get(piece) ?? [];
    if (others.length > SHARERS_MAX) continue;
    for (const other of others) other.score += 1 / others.length / other.pieces.size ** 0.7;
  }
}
writeFileSync(path, `${rest.slice(0, rest.lastIndexOf(")"))}${ordered})\n`);
