// Computes the ring, with the same algorithm as the nodes (hash_ring.rs).

const KEY_SPACE = 2 ** 32, LABELS = 30;
const SHIFTS = [7, 12, 17, 22, 5, 9, 14, 20, 4, 11, 16, 23, 6, 10, 15, 21];
const SINES = Array.from({ length: 64 }, (_, i) => Math.floor(Math.abs(Math.sin(i + 1)) * KEY_SPACE) | 0);

/** Returns the first four bytes of the MD5 hash of a string, as a number. */
function md5Head(text) {
  const bytes = new TextEncoder().encode(text);
  const blocks = new Uint8Array((bytes.length + 72) >> 6 << 6);
  blocks.set(bytes);
  blocks[bytes.length] = 0x80;
  const view = new DataView(blocks.buffer);
  view.setUint32(blocks.length - 8, bytes.length * 8, true);
  let state = [0x67452301, 0xefcdab89 | 0, 0x98badcfe | 0, 0x10325476];
  for (let start = 0; start < blocks.length; start += 64) {
    let [a, b, c, d] = state;
    for (let i = 0; i < 64; i++) {
      const round = i >> 4;
      const f = [b & c | ~b & d, d & b | ~d & c, b ^ c ^ d, c ^ (b | ~d)][round];
      const word = [i, 5 * i + 1, 3 * i + 5, 7 * i][round] % 16;
      const sum = a + f + SINES[i] + view.getInt32(start + word * 4, true) | 0;
      const shift = SHIFTS[round * 4 + i % 4];
      [a, d, c, b] = [d, c, b, b + (sum << shift | sum >>> 32 - shift) | 0];
    }
    state = [state[0] + a | 0, state[1] + b | 0, state[2] + c | 0, state[3] + d | 0];
  }
  new DataView(blocks.buffer).setInt32(0, state[0], true);
  return view.getUint32(0);
}

const pointsOf = new Map();

/** Returns the points of a node on the ring. Some points are larger than any key's position. */
function points(name) {
  if (!pointsOf.has(name)) {
    const all = [];
    for (let label = 0; label < LABELS; label++) {
      const head = md5Head(`${name}-${label}`);
      all.push(head, head * 2 ** 4, head * 2 ** 8, head * 2 ** 12);
    }
    pointsOf.set(name, all);
  }
  return pointsOf.get(name);
}

/** Builds the ring for these nodes. It has the sorted points with their nodes, and the arc that ends at each point. */
function makeRing(names) {
  const entries = [];
  for (const name of [...names].sort()) for (const point of points(name)) entries.push({ point, name });
  entries.sort((one, other) => one.point - other.point || (one.name < other.name ? -1 : 1));
  const unique = entries.filter((entry, i) => i === 0 || entry.point !== entries[i - 1].point);
  const arcs = [], shares = new Map(names.map(name => [name, 0]));
  let start = 0;
  for (const { point, name } of unique) {
    const end = Math.min(point, KEY_SPACE);
    if (end > start) {
      arcs.push({ start, end, name });
      shares.set(name, shares.get(name) + (end - start) / KEY_SPACE);
    }
    start = end;
  }
  return { names: [...names].sort(), entries: unique, arcs, shares };
}

/** Walks clockwise from a point, and returns the first ring entry of each node in the order in which they are met. */
function ownersAt(ring, point) {
  const first = ring.entries.findIndex(entry => entry.point > point), met = new Map();
  for (let i = 0; i < ring.entries.length; i++) {
    const entry = ring.entries[(Math.max(first, 0) + i) % ring.entries.length];
    if (!met.has(entry.name)) met.set(entry.name, entry);
  }
  return [...met.values()];
}

/** Returns the parts of the ring whose owner differs between the two rings. */
function changes(one, other) {
  const parts = [];
  let start = 0, i = 0, j = 0;
  while (i < one.arcs.length && j < other.arcs.length) {
    const [from, to] = [one.arcs[i], other.arcs[j]], end = Math.min(from.end, to.end);
    if (from.name !== to.name) parts.push({ start, end, from: from.name, to: to.name });
    if (from.end === end) i++;
    if (to.end === end) j++;
    start = end;
  }
  return parts;
}

const sizeOf = parts => parts.reduce((sum, part) => sum + part.end - part.start, 0) / KEY_SPACE;

/** Returns the fraction of keys that would move if keys were placed by `hash modulo number of nodes`. A key has one
 *  node index before the change and one after it. The two indexes always have the same remainder modulo the greatest
 *  common divisor of the two cluster sizes, and all such pairs of indexes are equally likely. */
function movedByModulo(one, other) {
  const [before, after] = [one.names.length, other.names.length];
  let [divisor, rest] = [before, after];
  while (rest) [divisor, rest] = [rest, divisor % rest];
  const stays = (name, index) => other.names.includes(name) && (other.names.indexOf(name) - index) % divisor === 0;
  return 1 - one.names.filter(stays).length * divisor / (before * after);
}
