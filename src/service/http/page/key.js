// Looks up a key, and draws what its replicas hold.

/** The number of databases, and the start of the stored keys of all databases but 0 (protocol/databases.rs). */
const DATABASES = 16, DATABASE_MARKER = "@db-k7q2x9vw4m/";

/** The longest stored key that /key.json accepts, in bytes. */
const MAX_KEY = 1024;

/** Asks the node about a key. A failure is returned as an answer with an `error`. */
async function lookUp({ database, name }) {
  const stored = database ? `${DATABASE_MARKER}${database}/${name}` : name;
  if (new TextEncoder().encode(stored).length > MAX_KEY) {
    return { error: "the key is too long for this page; use storestatus --explain" };
  }
  return ask(`/key.json?${encodeURIComponent(stored)}`).catch(e => ({ error: e.message }));
}

/** Says whether the key exists and when it expires, according to the replicas that have its newest version. */
function keySummary(copies) {
  const answered = copies.filter(copy => copy.version !== null);
  const newest = answered.filter(copy => answered.every(other => BigInt(other.version) <= BigInt(copy.version)));
  if (!newest.length) return "No replica of the key has answered.";
  const where = watched.database || hasRedis() ? ` in database ${watched.database}` : "";
  if (newest[0].bytes === null) return `There is no such key${where}.`;
  const ttl = newest.find(copy => "ttl_ms" in copy)?.ttl_ms;
  if (ttl === 0) return `The key${where} has expired.`;
  if (ttl) return `The key exists${where} and expires in ${duration(ttl)}.`;
  return `The key exists${where} and does not expire.`;
}

function drawAnswer() {
  byId("database").hidden = !status?.nodes;
  const copies = answer?.copies ?? [];
  const lines = copies.map(copy => [chip(copy.location), copy.location, copy.role,
    copy.collection ? `${copy.state}: ${copy.collection}` : copy.state, whole(copy.bytes),
    copy.ttl_ms === 0 ? "expired" : duration(copy.ttl_ms), copy.version === "0" ? "–" : copy.version ?? "–"]);
  const heads = ["No.", "Address", "Role", "Copy", "Bytes", "Expires in", "Version"];
  const cell = (tag, text, i) => make(tag, { class: "text", "data-title": heads[i] }, text);
  const row = (tag, line) => make("tr", {}, ...line.map((text, i) => cell(tag, text, i)));
  const table = [make("thead", {}, row("th", heads)), make("tbody", {}, ...lines.map(line => row("td", line)))];
  show(byId("copies"), ...lines.length ? table : []);
  say("key-summary", answer?.copies ? keySummary(copies) : "");
  const prompt = "Enter a key to see its position on the ring and its owners.";
  if (!answer) return say("key-result", watched === null ? prompt : "…");
  if (answer.error) return say("key-result", `The lookup failed: ${answer.error}`);
  const owner = answer.owners[0];
  say("key-result", `The key is at position ${answer.point.toString(16).padStart(8, "0")}, ` +
    `${percent(answer.point / KEY_SPACE)} of the way around the ring, and ` +
    `its primary is ${owner ? `node ${numberOf(owner)}, ${owner}` : "unknown"}. Inside the ring, P marks the primary` +
    `${answer.copies ? " and R marks the other replicas" : ""}.`);
}
