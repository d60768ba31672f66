// Pieces

const LEVELS = ["bad", "warn", "good"];
const SIGNS = { good: "●", warn: "▲", bad: "✕" };

function sign(level) {
  return h("span", { class: `sign ${level}`, "aria-hidden": true }, SIGNS[level]);
}

function mark(name) {
  const mark = h("span", { class: "mark", "aria-hidden": true }, markOf(name));
  mark.style.setProperty("--owner", colourOf(name));
  return mark;
}

/** Short and different for each member: what its name has beyond the beginning that all share, or else a number. */
function markOf(name) {
  const names = [...seen.members.keys()];
  if (!seen.members.has(name)) return "?";
  const isShared = length => names.every(other => other.startsWith(names[0].slice(0, length)));
  let shared = names[0].length;
  while (!isShared(shared)) shared -= 1;
  const rest = names.map(other => other.slice(other.slice(0, shared).replace(/\d+$/, "").length));
  const short = rest.every(mark => mark.length === 1 || /^\d\d$/.test(mark));
  return short ? rest[names.indexOf(name)] : String(seen.members.get(name) + 1);
}

function colourOf(name) {
  return seen.members.has(name) ? COLOURS[seen.members.get(name) % COLOURS.length] : "var(--gone)";
}

/** Text from the cluster. Characters that show nothing and change the order of others are spelt out. */
function bidi(what) {
  const spelt = character => `\\u{${character.codePointAt(0).toString(16)}}`;
  return h("bdi", what.replace(/[\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g, spelt));
}

function bar(done, label, level = "") {
  const percent = Math.floor(done * 100);
  const full = h("span", {});
  full.style.width = `${percent}%`;
  return h("span", { class: `bar ${level}`, role: "progressbar", "aria-label": label, "aria-valuenow": percent }, full);
}

/** A series with its highest value; a gap where nothing was measured. */
function curve(values, label, shown) {
  const known = values.filter(value => value != null);
  const most = Math.max(...known, 0);
  const height = value => (20 - (19 * value) / (most || 1)).toFixed(2);
  let isApart = true;
  const path = values.map((value, i) => {
    if (value == null) {
      isApart = true;
      return "";
    }
    const step = `${isApart ? "M" : "L"}${i} ${height(value)}`;
    isApart = false;
    // A figure between two gaps is a line that one can see.
    return values[i + 1] == null && values[i - 1] == null ? `${step}h.6` : step;
  });
  const drawn = vector(
    "svg",
    { viewBox: `0 0 ${Math.max(values.length - 1, 1)} 21`, preserveAspectRatio: "none", "aria-hidden": true },
    vector("path", {
      d: path.join("") || "M0 20",
      fill: "none",
      stroke: "currentColor",
      "stroke-width": 1.5,
      "vector-effect": "non-scaling-stroke",
    }),
  );
  const highest = known.length && most > 0 ? `peak ${shown(most)}` : "";
  return h("figure", drawn, h("figcaption", highest && `${label} ${highest}`.trim()));
}

/** An SVG element. */
function vector(name, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);
}

/** A request's error, with the node's advice. */
function failureOf(message, advice) {
  return [h("p.bad", sign("bad"), bidi(sentence(message))), advice && h("p.quiet", sentence(advice))];
}

function isDown(name) {
  return seen.status?.members.some(member => member.name === name && member.state === "down") ?? false;
}

function sentence(reason) {
  return `${reason.charAt(0).toUpperCase()}${reason.slice(1)}${/[.!?]$/.test(reason) ? "" : "."}`;
}

function count(amount, one, many = `${one}s`) {
  return `${amount.toLocaleString("en")} ${amount === 1 ? one : many}`;
}

function figure(value) {
  return value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });
}

/** How long something took; the longest time that is measured is 30 s. */
function took(us) {
  if (us === -Infinity) return "–";
  if (us === Infinity) return "more than 30 s";
  return us < 1e6 ? `${Number((us / 1000).toPrecision(3))} ms` : `${us / 1e6} s`;
}

function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${figure(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

function ago(ms) {
  const [minutes, hours] = [Math.floor(ms / 60_000), Math.floor(ms / 3_600_000)];
  return minutes < 1
    ? "less than a minute"
    : hours < 1
      ? count(minutes, "minute")
      : hours < 48
        ? count(hours, "hour")
        : count(Math.floor(hours / 24), "day");
}

function downSince(ms) {
  return `since ${time(new Date(Date.now() - ms))}, ${ago(ms)}`;
}

function time(date) {
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? date.toLocaleTimeString() : date.toLocaleString();
}

function id(name) {
  return document.getElementById(name);
}

function text(name, what) {
  if (id(name).textContent !== what) id(name).textContent = what;
}

/** Draws an element's content again if its data has changed, and leaves the focus where it was. */
function draw(name, data, content) {
  const element = id(name);
  const now = JSON.stringify(data);
  if (element.drawn === now) return;
  element.drawn = now;
  const focused = element.contains(document.activeElement) ? document.activeElement.id : "";
  element.replaceChildren();
  fill(element, {}, [content()]);
  if (focused) id(focused)?.focus();
}

/** An element: its name with classes, as in a selector, then attributes if it has some, then its children. */
function h(selector, ...children) {
  const [name, ...classes] = selector.split(".");
  const element = document.createElement(name);
  element.classList.add(...classes);
  const hasAttributes = Object.getPrototypeOf(children[0] ?? "") === Object.prototype;
  return fill(element, hasAttributes ? children.shift() : {}, children);
}

/** Children are elements, text, or lists of them; what is empty or the number 0 is left out. */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === undefined || (name === "disabled" && !value)) continue;
    element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter(Boolean));
  return element;
}
