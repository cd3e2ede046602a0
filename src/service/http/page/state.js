// What the page knows about the cluster, and what the user has selected.

let status = null;        // the latest response from /status.json
let before = null;        // the previous response from /status.json
let known = [];           // the names of the nodes on the ring
let ring = null;
let settled = null;       // the ring as it was when the cluster was last settled
let held = new Map();     // the number of keys on each node when the cluster was last settled
let move = null;          // the latest ring change: the old and new ring, the copies received, and when it finished
let answer = null;        // the latest response from /key.json
let watched = null;       // the database and the name of the key that the user has looked up
let gone = "";            // the node whose removal is being previewed
let charted = "";         // the node that the charts show, or "" for all nodes
let chosen = null;        // "commands" or "calls", once the user has chosen a protocol
let pointed = null;       // where the pointer is on a chart, from 0 to 1
let sortBy = "number", sortDown = false;

const numbers = new Map(); // each node keeps its number and colour, even when other nodes leave

function numberOf(name) {
  if (!numbers.has(name)) numbers.set(name, numbers.size + 1);
  return numbers.get(name);
}

const colour = name => `oklch(var(--node) ${(numberOf(name) * 137.5 + 120) % 360})`;

/** Returns a badge that shows a node's number on a background of the node's colour. */
const chip = name => make("svg", { class: "chip", viewBox: "0 0 32 20" },
  make("rect", { width: 32, height: 20, rx: 5, fill: colour(name) }),
  make("text", { x: 16, y: 10.5, class: "number" }, numberOf(name)));

/** Fills a menu with these nodes, after an entry that stands for no particular node. */
function offerNodes(id, first, names, selected) {
  const words = name => name ? `${numberOf(name)}: ${name}` : first;
  show(byId(id), ...["", ...names].map(name => make("option", { value: name }, words(name))));
  if (byId(id).value !== selected) byId(id).value = selected;
}

const nodesOf = status => status.nodes ?? status.members.filter(member => member.share !== null);

/** Reports for each node whether it has the most common view of the membership. Legacy nodes do not report a view. */
function agreement() {
  const views = (status.nodes ?? []).map(node => node.placement_id).filter(Boolean);
  const count = view => views.filter(other => other === view).length, most = Math.max(...views.map(count));
  const agrees = node => status.nodes && node.placement_id ? count(node.placement_id) === most : node.agrees;
  const word = node => node.state === "legacy" ? "–" : { true: "yes", false: "no" }[agrees(node)] ?? "no answer";
  return new Map(nodesOf(status).map(node => [node.location, word(node)]));
}

/** Returns the prefix that marks the number of keys as an estimate, or an empty string if the number is exact. */
function estimateMark() {
  return status.keys_estimated ? "≈ " : "";
}

/** Applies a new status. A change of the ring starts a move, and the move ends when the cluster has settled. */
function take(next) {
  if (status && next.here.at === status.here.at) return;
  [before, status] = [status, next];
  const listed = nodesOf(next).map(node => node.location).sort();
  const isSame = listed.join() === known.join();
  if (!isSame || !ring) [known, ring] = [listed, makeRing(listed)];
  known.forEach(numberOf);
  if (next.history) takeSamples();
  const isSettled = next.nodes ? next.settled : next.agreed;
  // A short move may start and finish between two polls. In that case, count how many keys each node has gained.
  const received = (next.nodes ?? []).reduce((sum, node) =>
    sum + Math.max(node.keys_received ?? 0, (node.keys ?? 0) - (held.get(node.location) ?? 0)), 0);
  settled ??= ring;
  if (!isSame && settled !== ring && settled.names.length && listed.length) {
    const parts = changes(settled, ring);
    move = { from: settled, to: ring, parts, modulo: movedByModulo(settled, ring), received: 0 };
  }
  if (move && !move.doneAt) move.received = Math.max(move.received, received);
  if (isSettled) {
    settled = ring;
    held = new Map((next.nodes ?? []).map(node => [node.location, node.keys ?? 0]));
    if (move && !move.doneAt) Object.assign(move, { doneAt: next.here.at, copies: next.copies });
  }
}
