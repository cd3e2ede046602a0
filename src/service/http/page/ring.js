// Draws the ring, and the keys that move when it changes.

const DRAWN_ARCS = 3000, SHOWN_AFTER = 15000;

const at = (point, radius) => {
  const angle = point / KEY_SPACE * 2 * Math.PI - Math.PI / 2;
  return [Math.cos(angle) * radius, Math.sin(angle) * radius].map(x => x.toFixed(2));
};

function arcPath(start, end, inner, outer) {
  const large = end - start > KEY_SPACE / 2 ? 1 : 0;
  const stop = end - start >= KEY_SPACE ? start + KEY_SPACE * 0.9999 : end;
  return `M${at(start, outer)} A${outer} ${outer} 0 ${large} 1 ${at(stop, outer)} ` +
    `L${at(stop, inner)} A${inner} ${inner} 0 ${large} 0 ${at(start, inner)} Z`;
}

/** Merges adjacent arcs with the same owner. On a crowded ring, also merges arcs that are too small to see. */
function drawnArcs(arcs) {
  const drawn = [], step = arcs.length > DRAWN_ARCS ? KEY_SPACE / DRAWN_ARCS : 0;
  for (const arc of arcs) {
    const last = drawn.at(-1);
    if (last && (last.name === arc.name || last.end - last.start < step)) last.end = arc.end;
    else drawn.push({ ...arc });
  }
  return drawn;
}

function drawRing() {
  const parts = drawnArcs(ring.arcs).flatMap(({ start, end, name }) => {
    const words = `${numberOf(name)}: ${name}, ${percent((end - start) / KEY_SPACE)} of the keys`;
    const arc = make("path", { d: arcPath(start, end, 108, 138), fill: colour(name), "data-node": name,
      class: gone && gone !== name ? "arc dim" : "arc" }, make("title", {}, words));
    const [x, y] = at((start + end) / 2, 123);
    return end - start > KEY_SPACE / 50 ? [arc, make("text", { x, y, class: "number" }, numberOf(name))] : [arc];
  });
  if (ring.arcs.length <= DRAWN_ARCS) {
    for (const { point, name } of ring.entries.filter(entry => entry.point < KEY_SPACE)) {
      const [[x1, y1], [x2, y2]] = [at(point, 140), at(point, 146)];
      parts.push(make("line", { x1, y1, x2, y2, class: "point", stroke: colour(name) }));
    }
  }
  for (const { start, end, from, to } of shownChanges()) {
    const words = `from ${numberOf(from)}: ${from} to ${numberOf(to)}: ${to}`;
    const band = { d: arcPath(start, end, 94, 105), fill: colour(gone ? to : from) };
    parts.push(make("path", band, make("title", {}, words)));
  }
  const total = status.nodes ? [status.keys, "key"] : [known.length, "member"];
  parts.push(make("text", { y: -8, class: "middle" }, estimateMark() + whole(total[0])),
    make("text", { y: 13, class: "below" }, plural(total[0], total[1]).replace(/.* /, "")));
  if (answer?.point !== undefined) parts.push(...keyMarks());
  show(byId("ring"), ...parts);
  const shares = [...ring.shares].sort(([one], [other]) => numberOf(one) - numberOf(other));
  const words = shares.map(([name, share]) => `${numberOf(name)}: ${percent(share)}`);
  say("ring-text", `Share of the keys per node: ${list(words)}.`);
}

/** Marks the key's position outside the ring, and the point of each of its replicas inside the ring. */
function keyMarks() {
  const [[x1, y1], [x2, y2], [x, y]] = [108, 150, 159].map(radius => at(answer.point, radius));
  const parts = [make("line", { x1, y1, x2, y2, class: "needle" }), make("text", { x, y }, "key")], taken = [];
  const met = new Map(ownersAt(ring, answer.point).map(entry => [entry.name, entry]));
  for (const [index, name] of answer.owners.entries()) {
    if (!met.has(name)) continue;
    // A point that is larger than any key's position is drawn at the end of the ring.
    const point = Math.min(met.get(name).point, KEY_SPACE);
    const near = taken.filter(other => Math.abs(other - point) < KEY_SPACE / 24);
    const [cx, cy] = at(point, 83 - 17 * Math.min(near.length, 2));
    taken.push(point);
    parts.push(make("circle", { cx, cy, r: 8, class: "mark", fill: colour(name) },
      make("title", {}, `${index ? "replica" : "primary"}: ${name}`)));
    parts.push(make("text", { x: cx, y: cy, class: "number" }, index ? "R" : "P"));
  }
  return parts;
}

const without = name => makeRing(known.filter(other => other !== name));

function shownChanges() {
  if (gone) return known.length > 1 ? changes(ring, without(gone)) : [];
  return move && (!move.doneAt || status.here.at - move.doneAt < SHOWN_AFTER) ? move.parts : [];
}

/** Shows which nodes take over the moved keys, and compares the amount with what modulo hashing would move. */
function comparison(parts, modulo) {
  const takers = new Map();
  for (const part of parts) takers.set(part.to, (takers.get(part.to) ?? 0) + sizeOf([part]));
  const shares = [...takers].sort((one, other) => other[1] - one[1]);
  const words = shares.map(([name, share]) => `node ${numberOf(name)} takes ${percent(share)} of all keys`);
  return [make("p", {}, `New owners: ${list(words)}.`),
    make("p", {}, "Share of all keys that move, by placement method:"),
    bar("consistent hashing", sizeOf(parts)), bar("modulo hashing", modulo)];
}

function drawGone() {
  const target = byId("gone-result");
  if (!known.includes(gone)) gone = "";
  offerNodes("gone", "none", known, gone);
  if (!gone) return show(target, "Select a node to see which nodes would take over its keys.");
  if (known.length < 2) return show(target, "This is the only node, so no other node could take over its keys.");
  const what = `Node ${numberOf(gone)} is the primary of ${percent(ring.shares.get(gone))} of the keys. ` +
    "All other keys stay where they are. The inner band of the ring shows which nodes would take over.";
  show(target, make("p", {}, what), ...comparison(shownChanges(), movedByModulo(ring, without(gone))));
}

function drawMove() {
  const hasNoQuorum = status.nodes?.some(node => node.location === status.here.location && node.state === "no quorum");
  if (hasNoQuorum) return show(byId("move"), "No keys move without a quorum.");
  if (!move) return show(byId("move"), "The ring has not changed since this page was opened.");
  const missing = (one, other) => one.names.filter(name => !other.names.includes(name));
  const [added, removed] = [missing(move.to, move.from), missing(move.from, move.to)];
  const what = [added.length ? `added ${list(added)}` : [], removed.length ? `removed ${list(removed)}` : []].flat();
  const words = `${what.join("; ")}: ownership of ${plural(move.parts.length, "arc")} ` +
    `${move.doneAt ? "has changed" : "is changing"}. ` +
    "The inner band of the ring briefly shows the previous owners.";
  const parts = [make("p", {}, words), ...comparison(move.parts, move.modulo)];
  const done = `Done: ${whole(move.received)} of ${whole(move.copies)} key copies moved to another node.`;
  if (status.nodes && move.doneAt) parts.push(make("p", {}, done));
  if (status.nodes && !move.doneAt) {
    const copies = Math.min(status.copies, status.expected_copies);
    const rate = status.keys_per_second ? `, ${whole(status.keys_per_second)} per second` : "";
    const remaining = whole(status.expected_copies - copies);
    parts.push(bar("Copies in place", copies / Math.max(status.expected_copies, 1)),
      make("p", {}, `${whole(move.received)} copies received, ${remaining} remaining${rate}.`));
  }
  show(byId("move"), ...parts);
}
