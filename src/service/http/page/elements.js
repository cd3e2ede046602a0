// Formats numbers and builds elements. Strings from the cluster are never interpreted as HTML.

const byId = id => document.getElementById(id);

const percent = share => share === null || share === undefined ? "–" : `${(share * 100).toFixed(1)} %`;
const whole = number => number === null || number === undefined ? "–" : Math.round(number).toLocaleString("en");
const plural = (count, word) => `${whole(count)} ${word}${count === 1 ? "" : "s"}`;
const list = names =>
  names.length > 5 ? `${names.slice(0, 5).join(", ")} and ${names.length - 5} more` : names.join(", ");
const sum = numbers => numbers.reduce((total, number) => total + number, 0);
const clock = millis => new Date(millis).toLocaleTimeString("en-GB");

/** Formats a rate. A small one keeps a decimal, so that a rare failure does not look like none. */
const amount = number => number < 10 ? String(Number(number.toFixed(1))) : whole(number);

function latency(seconds) {
  if (seconds === undefined) return "–";
  const rounded = number => Number(number.toPrecision(2));
  return rounded(seconds) < 1 ? `${rounded(seconds * 1000)} ms` : `${rounded(seconds)} s`;
}

function size(bytes) {
  if (bytes === null || bytes === undefined) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const unit = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), 4);
  return `${(bytes / 1024 ** unit).toFixed(unit ? 1 : 0)} ${units[unit]}`;
}

function duration(millis) {
  if (millis === null || millis === undefined) return "–";
  const seconds = Math.max(0, Math.round(millis / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} d`;
}

const SVG = ["svg", "path", "line", "circle", "rect", "text", "title"];

/** Creates an element with these attributes and children. String children become text nodes and are never parsed. */
function make(tag, attributes, ...children) {
  const space = SVG.includes(tag) ? "http://www.w3.org/2000/svg" : "http://www.w3.org/1999/xhtml";
  const made = document.createElementNS(space, tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

/** Updates an element so that it has these children. Only nodes that differ are changed. This preserves the focus,
 *  the text selection and tooltips, and screen readers announce only what is new. */
function show(target, ...children) {
  const shown = [...target.childNodes];
  children.forEach((child, i) => {
    const made = typeof child === "string" ? document.createTextNode(child) : child, old = shown[i];
    if (!old) return target.append(made);
    if (old.nodeName !== made.nodeName) return old.replaceWith(made);
    if (old.nodeType === Node.TEXT_NODE) return old.data === made.data || (old.data = made.data);
    for (const { name } of [...old.attributes]) if (!made.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of made.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    show(old, ...made.childNodes);
  });
  shown.slice(children.length).forEach(node => node.remove());
}

function say(id, text, className) {
  show(byId(id), text);
  if (className !== undefined) byId(id).className = className;
}

const bar = (label, share) => make("div", { class: "bar" }, make("span", {}, label),
  make("progress", { value: share, max: 1, "aria-label": label }), make("span", {}, percent(share)));
