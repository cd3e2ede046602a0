// Draws the table of nodes.

/** Returns the rows of the node table, for either a store or a cluster of location nodes. */
function rows() {
  const states = new Map(status.here.members.map(member => [member.location, member]));
  const earlier = new Map((before?.nodes ?? []).map(node => [node.location, node]));
  const seconds = before ? (status.here.at - before.here.at) / 1000 : 0, views = agreement();
  const live = nodesOf(status).map(node => {
    const member = states.get(node.location), calls = node.server?.calls;
    const last = earlier.get(node.location)?.server?.calls;
    const state = [status.nodes ? node.state : [], member && member.state !== "alive" ? member.state : []].flat();
    return {
      number: numberOf(node.location), location: node.location, state: state.join(", ") || "alive", share: node.share,
      agrees: views.get(node.location), program: node.program,
      uptime: member?.generation ? status.here.at - member.generation : null, primary: node.primary_keys,
      keys: node.keys, bytes: node.bytes, open: node.server?.open, tags: tagsOf(node),
      rate: seconds > 0 && calls >= last ? (calls - last) / seconds : calls && null,
    };
  });
  const down = (status.down ?? []).filter(location => !known.includes(location)).map(location => ({
    number: numberOf(location), location, state: location in status.out_of_service ? "out of service" : "down",
    agrees: "–", tags: tagsOf(states.get(location)),
  }));
  return [...live, ...down];
}

const tagsOf = node => Object.entries(node?.tags ?? {}).map(([tag, value]) => `${tag}=${value}`).join(", ");

// Each column has a field name, a title, a formatter, and a flag that is true for left-aligned text.
const COLUMNS = [
  ["number", "No.", null, true], ["location", "Address", String, true], ["state", "State", String, true],
  ["agrees", "Same view", String, true], ["share", "Ring share", percent], ["after", "Share after removal", percent],
  ["uptime", "Member for", duration], ["primary", "Primary keys", whole], ["keys", "Keys", whole],
  ["bytes", "Memory", size], ["rate", "Calls/s", whole], ["open", "Connections", whole],
  ["program", "Version", text => text ?? "–"], ["tags", "Tags", String, true],
];

function drawTable() {
  const all = rows(), after = gone && known.length > 1 ? without(gone).shares : null;
  for (const row of all) row.after = after ? after.get(row.location) ?? 0 : undefined;
  const columns = COLUMNS.filter(([id]) => all.some(row => row[id] !== undefined && row[id] !== ""));
  const rank = value => typeof value === "string" ? value : value ?? -1;
  all.sort((one, other) => {
    const [a, b] = [rank(one[sortBy]), rank(other[sortBy])];
    return (a < b ? -1 : a > b ? 1 : one.number - other.number) * (sortDown ? -1 : 1);
  });
  const head = columns.map(([id, title, , isText]) => {
    const order = id === sortBy ? { "aria-sort": sortDown ? "descending" : "ascending" } : {};
    const sign = id === sortBy ? sortDown ? " ▼" : " ▲" : "";
    const button = make("button", { type: "button", "data-column": id }, title + sign);
    return make("th", { scope: "col", class: isText ? "text" : "", ...order }, button);
  });
  const badge = ({ location, number }) => !known.includes(location) ? chip(location) : make("button",
    { type: "button", "data-node": location, "aria-pressed": gone === location,
      "aria-label": `Preview the removal of node ${number}` }, chip(location));
  const cell = (row, [id, title, format, isText]) => make("td", { class: isText ? "text" : "", "data-title": title },
    id === "number" ? badge(row) : format(row[id]));
  show(byId("nodes"), make("thead", {}, make("tr", {}, ...head)),
    make("tbody", {}, ...all.map(row => make("tr", {}, ...columns.map(column => cell(row, column))))));
}
