// Draws the table of nodes.

/** Returns the latest figures of a store node, for the protocol that the charts show. */
function trafficOf(node, requests) {
  const history = status.history.nodes[node.location];
  const { rate, p99, hitRate, memory } = figuresAt([node.location], sampleTimes().at(-1), requests);
  const port = requests === "commands" ? node.redis : node.server;
  const fullness = history?.memory_limit && memory !== undefined ? memory / history.memory_limit : undefined;
  return {
    ...port && { [requests]: rate, p99, hitRate, open: port.open },
    bytes: history && memory !== undefined ? memory : node.bytes, fullness,
    allCalls: history ? undefined : allCallsOf(node),
  };
}

/** Returns the rate of all Thrift calls since the previous status. A node without a history reports no other rate. */
function allCallsOf(node) {
  const calls = node.server?.calls - before?.nodes.find(other => other.location === node.location)?.server?.calls;
  return calls >= 0 ? calls * 1000 / (status.here.at - before.here.at) : undefined;
}

/** Returns the rows of the node table, for either a store or a cluster of location nodes. */
function rows() {
  const states = new Map(status.here.members.map(member => [member.location, member]));
  const views = agreement(), requests = status.history && shownRequests();
  const live = nodesOf(status).map(node => {
    const member = states.get(node.location);
    const state = [status.nodes ? node.state : [], member && member.state !== "alive" ? member.state : []].flat();
    return {
      number: numberOf(node.location), location: node.location, state: state.join(", ") || "alive", share: node.share,
      agrees: views.get(node.location), program: node.program,
      uptime: member?.generation ? status.here.at - member.generation : null, primary: node.primary_keys,
      keys: node.keys, tags: tagsOf(node), ...requests && trafficOf(node, requests),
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
  ["number", "No.", null, true], ["location", "Address", String, true], ["state", "State", colouredState, true],
  ["agrees", "Same view", String, true], ["commands", "Commands/s", amount], ["calls", "Calls/s", amount],
  ["allCalls", "All Thrift calls/s", amount], ["p99", "Latency, p99", slowest], ["hitRate", "Hit rate", percent],
  ["open", "Connections", whole], ["bytes", "Memory", size], ["fullness", "Of limit", percent],
  ["keys", "Keys", whole], ["primary", "Primary keys", whole], ["share", "Ring share", percent],
  ["after", "Share after removal", percent], ["uptime", "Member for", duration],
  ["program", "Version", text => text ?? "–"], ["tags", "Tags", String, true],
];

const TRAFFIC_COLUMNS = { commands: ["commands", "p99", "hitRate"], calls: ["calls", "p99"] };

function colouredState(state) {
  const isGood = ["settled", "alive", "legacy"].includes(state);
  const isBad = /down|no answer|no quorum|out of service/.test(state);
  return make("span", { class: isGood ? "good" : isBad ? "bad" : "busy" }, state);
}

function drawTable() {
  const all = rows(), after = gone && known.length > 1 ? without(gone).shares : null;
  for (const row of all) row.after = after ? after.get(row.location) ?? 0 : undefined;
  const isTelling = (row, id) => id === "agrees" && status.nodes ? row.agrees === "no" : (row[id] ?? "") !== "";
  // These columns stay even while they are empty, so that the table does not jump whenever the clients pause.
  const steady = status.history ? TRAFFIC_COLUMNS[shownRequests()] : [];
  const columns = COLUMNS.filter(([id]) => steady.includes(id) || all.some(row => isTelling(row, id)));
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
  const cell = (row, [id, title, format, isText]) => {
    const content = id === "number" ? badge(row) : format(row[id]);
    return make("td", { class: isText ? "text" : content === "–" ? "unknown" : "", "data-title": title }, content);
  };
  show(byId("nodes"), make("thead", {}, make("tr", {}, ...head)),
    make("tbody", {}, ...all.map(row => make("tr", {}, ...columns.map(column => cell(row, column))))));
}
