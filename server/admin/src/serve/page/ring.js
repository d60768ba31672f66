// Who owns which copy of which partition, and what is on its way between the nodes.

/** More partitions are shown in pages, more transfers are only counted. */
const PARTITIONS_SHOWN_MAX = 256;
const TRANSFERS_SHOWN_MAX = 12;

function whenTheyGo(member) {
  if (isDown(member)) return "other nodes keep as hints until it is back";
  return hasNoRoom(member) ? "other nodes keep as hints until its disk has room" : "are about to be handed off";
}

function showMoves() {
  if (!seen.moves) return;
  const { running, silent: unheard } = seen.moves;
  const silent = unheard.filter(name => !isDown(name));
  const hints = missed();
  const shares = sharesOfNewOwners(seen.ring?.partitions ?? []);
  const shown = [...running]
    .sort((a, b) => a.partition - b.partition || a.slot - b.slot)
    .slice(0, TRANSFERS_SHOWN_MAX);
  // The marks of members depend on who else there is.
  draw("moves", [hints, shares, running, silent, [...seen.members.keys()]], () => [
    !running.length && !shares.length && !hints.length && h("p.quiet", "No transfers."),
    ...hints.map(({ member, hints, per_s }) =>
      h(
        "p",
        mark(member),
        bidi(member),
        per_s
          ? ` gets ${count(per_s, "write")} a second that it has missed. Another ${figure(hints)} take ${ago((hints / per_s) * 1000)}.`
          : ` has missed ${count(hints, "write")}, which ${whenTheyGo(member)}.`,
      ),
    ),
    ...shares.map(({ node, has, of }) =>
      h(
        "div",
        h("p", mark(node), `${node} has ${has} of its ${count(of, "slot")}`),
        bar(has / of, `slots of ${node}`),
      ),
    ),
    shown.length &&
      h(
        "table",
        h(
          "thead",
          h(
            "tr",
            ["Partition", "From, to", "Compared", "Moved"].map(title => h("th", { scope: "col" }, title)),
          ),
        ),
        h(
          "tbody",
          shown.map(({ partition, slot, from, to, done, bytes }) =>
            h(
              "tr",
              h("td", String(partition), h("small", `replica ${slot + 1}`)),
              h("td", `${from ?? "all others"} → ${to}`),
              h("td", bar(done / 1000, `partition ${partition}`), h("small", `${Math.floor(done / 10)} %`)),
              h("td.number", size(bytes)),
            ),
          ),
        ),
      ),
    running.length > shown.length && h("p.quiet", `and ${running.length - shown.length} more`),
    silent.length &&
      h("p.quiet", `${silent.join(", ")} ${silent.length > 1 ? "do" : "does"} not report transfer progress.`),
  ]);
}

/** The writes that wait for each member, wherever they are kept. */
function missed() {
  const of = new Map();
  for (const { member, hints, per_s } of speaking().flatMap(({ hints }) => hints)) {
    const all = of.get(member) ?? { member, hints: 0, per_s: 0 };
    of.set(member, { member, hints: all.hints + hints, per_s: all.per_s + per_s });
  }
  return [...of.values()];
}

/** Of the members that are to get slots: how many of all that they will have are theirs already. */
function sharesOfNewOwners(partitions) {
  const shares = new Map();
  const shareOf = node => shares.get(node) ?? shares.set(node, { node, has: 0, of: 0 }).get(node);
  for (const { owner, next, phase } of partitions.flat()) {
    const moves = next && phase !== "back";
    shareOf(moves ? next : owner).of += 1;
    if (!moves) shareOf(owner).has += 1;
  }
  return [...shares.values()].filter(({ has, of }) => has < of);
}

function showRing() {
  const partitions = seen.ring?.partitions ?? [];
  const pages = Math.max(1, Math.ceil(partitions.length / PARTITIONS_SHOWN_MAX));
  chosen.page = Math.min(chosen.page, pages - 1);
  const first = chosen.page * PARTITIONS_SHOWN_MAX;
  const shown = partitions.slice(first, first + PARTITIONS_SHOWN_MAX);
  if (!shown[chosen.partition - first]) chosen.partition = first;
  text("ring-size", partitions.length ? `of ${count(partitions.length, "partition")}` : "not known yet");
  id("ring-phases").hidden = !partitions.some(slots => slots.some(({ phase }) => phase));
  id("ring-down").hidden = !seen.status.members.some(({ name }) => isDown(name));
  draw(
    "ring-pages",
    [pages, chosen.page],
    () =>
      pages > 1 && [
        pageButton("Before", chosen.page - 1, pages),
        h("span", `Partitions ${first} to ${first + shown.length - 1}`),
        pageButton("After", chosen.page + 1, pages),
      ],
  );
  draw(
    "ring",
    [seen.ring?.epoch, seen.status.members.map(({ name, state }) => [name, state]), chosen.member, first],
    () => shown.map((slots, i) => partitionOf(first + i, slots)),
  );
  if (partitions[chosen.detail]) text("ring-detail", detail(chosen.detail, partitions[chosen.detail]));
}

function pageButton(title, page, pages) {
  const button = h("button", { id: `page ${title}`, disabled: page < 0 || page >= pages }, title);
  button.onclick = () => choose({ page });
  return button;
}

/** One of the partitions is reached with Tab, the others from there with the arrow keys. */
function partitionOf(number, slots) {
  const what = detail(number, slots);
  const button = h(
    "button",
    { id: `partition ${number}`, "aria-label": what, title: what, tabindex: number === chosen.partition ? 0 : -1 },
    slots.map(slotOf),
  );
  button.onclick = () => button.focus();
  button.onfocus = () => {
    id(`partition ${chosen.partition}`).tabIndex = -1;
    button.tabIndex = 0;
    chosen.partition = chosen.detail = number;
    text("ring-detail", what);
  };
  button.onkeydown = ({ key }) => id(`partition ${number + ({ ArrowLeft: -1, ArrowRight: 1 }[key] ?? 0)}`)?.focus();
  return h("li", button);
}

function slotOf({ owner, next, phase }) {
  const isOther = chosen.member !== null && chosen.member !== owner && chosen.member !== next;
  const looks = ["slot", isOther && "other", isDown(owner) && "down"].filter(Boolean).join(" ");
  const moves = next && phase !== "planned";
  const slot = h(
    "span",
    { class: looks, "data-phase": phase },
    h("span", { class: moves ? "from" : "" }, markOf(owner)),
    moves && `›${markOf(next)}`,
  );
  slot.style.setProperty("--owner", colourOf(owner));
  if (next) slot.style.setProperty("--next", colourOf(next));
  return slot;
}

function detail(number, slots) {
  return `Partition ${number}: ${slots.map(describe).join("; ")}`;
}

function describe({ owner, next, phase }) {
  switch (phase) {
    case undefined:
      return isDown(owner) ? `${owner}, which is down` : owner;
    case "planned":
      return `${owner}, to move to ${next}`;
    case "dual":
      return `${owner}, being copied to ${next}`;
    case "switch":
      return `${owner}, handed off to ${next}`;
    case "back":
      return `${owner}, whose move to ${next} was cancelled`;
    case "fill":
      return `${next}, rebuilt from other replicas, as the data of ${owner} is gone`;
    default:
      return `${owner}, on its way to ${next} (${phase})`;
  }
}
