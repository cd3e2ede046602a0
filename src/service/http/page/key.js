// Draws the result of a key lookup.

function drawAnswer() {
  const copies = answer?.copies ?? [];
  const lines = copies.map(copy => [chip(copy.location), copy.location, copy.role,
    copy.collection ? `${copy.state}: ${copy.collection}` : copy.state,
    copy.version === "0" ? "–" : copy.version ?? "–", whole(copy.bytes)]);
  const heads = ["No.", "Address", "Role", "Copy", "Version", "Bytes"];
  const cell = (tag, text, i) => make(tag, { class: "text", "data-title": heads[i] }, text);
  const row = (tag, line) => make("tr", {}, ...line.map((text, i) => cell(tag, text, i)));
  const table = [make("thead", {}, row("th", heads)), make("tbody", {}, ...lines.map(line => row("td", line)))];
  show(byId("copies"), ...lines.length ? table : []);
  const prompt = "Enter a key to see its position on the ring and its owners.";
  if (!answer) return say("key-result", watched === null ? prompt : "…");
  if (answer.error) return say("key-result", `The lookup failed: ${answer.error}`);
  const owner = answer.owners[0];
  say("key-result", `The key is at position ${answer.point.toString(16).padStart(8, "0")}, ` +
    `${percent(answer.point / KEY_SPACE)} of the way around the ring, and ` +
    `its primary is ${owner ? `node ${numberOf(owner)}, ${owner}` : "unknown"}. Inside the ring, P marks the primary` +
    `${answer.copies ? " and R marks the other replicas" : ""}.`);
}
