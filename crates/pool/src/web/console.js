"use strict";
// Every text goes into the page as text: names that people chose are never read as markup.

const $ = (id) => document.getElementById(id);

/** The text with control characters, and marks that turn the direction of writing, as escapes: as `mortar status` shows them. */
const visible = (text) =>
  text.replace(/[\p{Cc}\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/gu, (hidden) => `\\u{${hidden.codePointAt(0).toString(16)}}`);

const many = (number, word) => `${number} ${word}${number === 1 ? "" : "s"}`;

/** An element with attributes and children; a string is a text. */
function make(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value === undefined || value === false) continue;
    element.setAttribute(name, value === true ? "" : value);
  }
  const present = children.flat().filter((child) => child !== undefined && child !== null && child !== false);
  element.append(...present.map((child) => (typeof child === "string" ? visible(child) : child)));
  return element;
}

const shape = (tag, attributes) => {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
};

const plain = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

function bytes(count) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  while (count >= 1024 && unit < units.length - 1) { count /= 1024; unit += 1; }
  return `${plain.format(count)} ${units[unit]}`;
}

const speed = (count) => `${bytes(count)}/s`;

function time(us) {
  if (!us) return "–";
  if (us < 1000) return `${plain.format(us)} µs`;
  return us < 1e6 ? `${plain.format(us / 1000)} ms` : `${plain.format(us / 1e6)} s`;
}

function span(seconds) {
  if (seconds < 90) return `${Math.round(seconds)} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  return seconds < 129600 ? `${plain.format(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`;
}

const clock = (ms, seconds) =>
  new Date(ms).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", second: seconds ? "2-digit" : undefined });

/** Replaces an element's content, and restores the focus and the opened details. */
function show(element, ...children) {
  const focused = element.contains(document.activeElement) ? document.activeElement.dataset.key : undefined;
  const open = new Set([...element.querySelectorAll("details[open]")].map((part) => part.dataset.key));
  element.replaceChildren(...children.flat());
  for (const part of element.querySelectorAll("details")) part.open = open.has(part.dataset.key);
  if (focused) [...element.querySelectorAll("[data-key]")].find((part) => part.dataset.key === focused)?.focus();
}

// --- What needs you -----------------------------------------------------------------------------------------------------------

const words = { error: "Error", warning: "Warning", note: "Note" };
const signs = { error: "✕", warning: "!", note: "i" };

function verdict(status) {
  const count = (severity) => status.findings.filter((finding) => finding.severity === severity).length;
  const [errors, warnings] = [count("error"), count("warning")];
  const text = [errors && many(errors, "error"), warnings && many(warnings, "warning")].filter(Boolean).join(", ");
  const worst = errors ? "error" : warnings ? "warning" : "well";
  const line = text ? `${signs[worst]} ${text}` : "✓ All is well";
  if ($("verdict").textContent !== line) $("verdict").textContent = line;
  $("verdict").className = `verdict ${worst}`;
  document.title = text ? `${text} – Mortar` : "Mortar";
}

function remedy({ command, host, note }, key) {
  const button = make("button", { type: "button", "data-key": key, "aria-label": `Copy: ${command}` }, "Copy");
  const code = make("code", {}, command);
  button.addEventListener("click", () => copy(code, button));
  const about = [host && `On ${host}`, note].filter(Boolean).join(": ");
  return make("div", { class: "remedy" }, about && make("p", {}, about), make("div", { class: "command" }, code, button));
}

async function copy(code, button) {
  try {
    await navigator.clipboard.writeText(code.textContent);
    button.textContent = "Copied";
  } catch {
    // Browsers allow clipboard access only to pages from localhost or over TLS.
    getSelection().selectAllChildren(code);
    button.textContent = "Selected";
  }
}

function finding(one) {
  const key = [one.code, one.volume, one.subject].join(" ");
  const since = one.since_ms && `since ${clock(one.since_ms)}`;
  const row = (name, text) => text && [make("dt", {}, name), make("dd", {}, text)];
  return make("li", { class: one.severity },
    make("p", { class: "head" }, make("span", { class: "severity" }, `${signs[one.severity]} ${words[one.severity]}`),
      make("span", {}, one.code), since && make("span", {}, since)),
    make("p", { class: "what" }, one.what),
    make("dl", {}, ...[row("Effect", one.effect), row("Mortar", one.doing)].flat().filter(Boolean)),
    ...(one.remedies ?? []).map((each, at) => remedy(each, `${key} ${at}`)));
}

// --- Volumes -------------------------------------------------------------------------------------------------------------------

let minutes = Number(localStorage.getItem("minutes")) || 60;
let history = null;
let sizes = {};

/** Whether any brick of the volume reports. */
const isSeen = (volume) => volume.bricks.some((brick) => brick.online);

function facts(volume) {
  const { room, rates, job, snapshots, mirrors = [] } = volume;
  const fact = (name, ...value) => make("div", {}, make("dt", {}, name), make("dd", {}, ...value));
  const used = room && room.bytes_total - room.bytes_free;
  const share = room && used / Math.max(room.bytes_total, 1);
  const label = room && `${bytes(room.bytes_free)} of ${bytes(room.bytes_total)} free`;
  return make("dl", { class: "facts" },
    fact("Room", room ? [make("meter", { min: 0, max: 1, low: 0.8, high: 0.9, optimum: 0, value: share, "aria-label": `${Math.round(share * 100)} % used` }), label] : "a part does not answer"),
    fact("Read and written", isSeen(volume) ? `${speed(rates.read_bytes_per_s)}, ${speed(rates.written_bytes_per_s)}` : "unknown"),
    fact("Operations", isSeen(volume) ? `${plain.format(rates.operations_per_s)}/s${rates.p99_us ? `, 99 % within ${time(rates.p99_us)}` : ""}` : "unknown"),
    fact("Heal", healing(volume)),
    snapshots && fact("Snapshots", kept(snapshots)),
    ...mirrors.map((mirror) => fact("Mirror", mirrored(mirror))),
    job && fact(job.kind === "remove-brick" ? "Removing bricks" : "Rebalance", moving(job)));
}

function mirrored({ role, other, state, lag_ms }) {
  const lag = lag_ms === null ? "no whole copy yet" : `${span(lag_ms / 1000)} behind`;
  const way = role === "primary" || role === "yielding" ? "to" : "from";
  return `${way} ${other.host}::${other.volume}, ${state.replace("_", " ")}, ${lag}`;
}

function kept({ count, newest_ms, bytes: taken, schedule }) {
  const counts = Object.entries(schedule).filter(([, number]) => number).map(([period, number]) => `${number} ${period}`);
  const held = count ? `${count} in ${bytes(taken)}, the newest ${span(Math.max(status.taken_ms - newest_ms, 0) / 1000)} old` : "none yet";
  return counts.length ? `${held}; keeps ${counts.join(", ")}` : held;
}

function healing({ heal, bricks, copies }) {
  if (!heal?.pending && !heal?.split_brain) {
    // A brick that is away may be the only one that knows of files to heal.
    return copies === 1 || bricks.every((brick) => brick.online) ? "nothing to heal" : "unknown until all bricks serve";
  }
  const rate = heal.entries_per_s ? `, ${plain.format(heal.entries_per_s)}/s` : "";
  const left = heal.eta_s !== undefined ? `, ${span(heal.eta_s)} to go` : "";
  const split = heal.split_brain ? `, ${heal.split_brain} in split-brain` : "";
  return `${heal.pending} left${rate}${left}${split}`;
}

function moving(job) {
  const left = job.eta_s !== undefined ? `, ${span(job.eta_s)} to go` : "";
  const rate = job.paused ? ", paused" : `, ${plain.format(job.files_per_s)}/s${left}`;
  return `${job.files} files, ${bytes(job.bytes)} moved${rate}`;
}

/** One chart: lines over time, with their values at a cursor that the pointer or the arrow keys move. */
function chart(title, points, end, step, lines, format) {
  // Some room above the highest point, for the scale's number.
  const top = 1.2 * Math.max(...lines.flatMap((line) => points.map((point) => point?.[line.of] ?? 0)), lines[0].least);
  const last = Math.max(points.length - 1, 1);
  const svg = shape("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" });
  for (const line of lines) {
    let path = "", pen = "M";
    points.forEach((point, at) => {
      if (!point) { pen = "M"; return; }
      path += `${pen}${(at / last * 100).toFixed(2)} ${(100 - point[line.of] / top * 100).toFixed(2)}`;
      pen = "L";
    });
    svg.append(shape("path", { d: path, class: line.of === "p99_us" ? "slow" : line.of }));
  }
  const cursor = shape("line", { y1: 0, y2: 100, visibility: "hidden" });
  svg.append(cursor);
  const caption = make("figcaption", {});
  const tell = (at) => {
    const point = points[at];
    const when = at === last ? "now" : clock(end - (last - at) * step);
    const told = lines.map((line) => make("span", { class: `key ${line.of === "p99_us" ? "slow" : line.of}` }, `${line.name} ${point ? format(point[line.of]) : "–"}`));
    caption.replaceChildren(make("span", {}, `${title}, ${when}`), ...told);
    for (const end of ["x1", "x2"]) cursor.setAttribute(end, at / last * 100);
    cursor.setAttribute("visibility", at === last ? "hidden" : "visible");
  };
  let here = last;
  const plot = make("div", { class: "plot", tabindex: 0, role: "img", "data-key": title, "aria-label": `${title}, at most ${format(top)}; arrow keys read it` },
    svg, make("span", { class: "top" }, format(top)));
  const move = (at) => { here = Math.min(Math.max(at, 0), last); tell(here); };
  plot.addEventListener("pointermove", (event) => {
    const box = plot.getBoundingClientRect();
    move(Math.round((event.clientX - box.left) / box.width * last));
  });
  plot.addEventListener("pointerleave", () => move(last));
  plot.addEventListener("keydown", (event) => {
    const by = { ArrowLeft: -1, ArrowRight: 1, PageUp: -10, PageDown: 10 }[event.key];
    if (by) { event.preventDefault(); move(here + by); }
  });
  tell(last);
  return make("figure", {}, caption, plot, make("div", { class: "axis" }, make("span", {}, clock(end - last * step)), make("span", {}, "now")));
}

function charts(name) {
  const all = history?.volumes[name] ?? [];
  if (all.filter(Boolean).length < 2) return make("p", { class: "quiet" }, "Charts begin half a minute after a volume's start.");
  const points = all.slice(-Math.round(minutes * 60000 / history.step_ms));
  const draw = (title, lines, format) => chart(title, points, history.end_ms, history.step_ms, lines, format);
  return make("div", { class: "charts" },
    draw("Throughput", [{ of: "read", name: "read", least: 1024 }, { of: "written", name: "written", least: 1024 }], speed),
    draw("Slowest hundredth", [{ of: "p99_us", name: "99 % within", least: 1000 }], time));
}

/** The worst that is known of a brick's disk. */
function diskState({ disk, damage }) {
  const said = (kind, text) => make("span", { class: kind }, text);
  if (!disk) return "–";
  if (disk.read_only) return said("error", "✕ read-only");
  if (disk.errors) return said("error", "✕ I/O errors");
  if (disk.silent) return said("error", "✕ hangs");
  if (damage?.damaged_files) return said("error", `✕ ${many(damage.damaged_files, "damaged file")}`);
  if (damage?.repaired_blocks) return said("warning", `! ${many(damage.repaired_blocks, "block")} repaired`);
  return damage ? said("well", "✓ no damage") : said("quiet", "not checked");
}

function bricks(volume) {
  // A phone has no room for the table's head, and shows the label beside each number.
  const cell = (label, text) => make("td", { class: "number", "data-label": label }, text || "–");
  const head = (text, number) => make("th", { scope: "col", class: number && "number" }, text);
  const rows = volume.bricks.map((brick) => {
    const { disk, rates } = brick;
    const [kind, word] = brick.online ? ["well", "✓ serves"] : brick.unknown ? ["warning", "? unknown"] : ["error", "✕ away"];
    const state = make("span", { class: kind }, word);
    return make("tr", {}, make("td", {}, `${brick.at.host}:${brick.at.path}${brick.arbiter ? " (arbiter)" : ""}`), make("td", {}, state),
      make("td", { "data-label": "Disk" }, diskState(brick), disk && make("span", { class: "quiet" }, ` (${disk.device})`)),
      cell("Free", disk && bytes(disk.bytes_free)), cell("Read", brick.online && speed(rates.read_bytes_per_s)),
      cell("Written", brick.online && speed(rates.written_bytes_per_s)), cell("99 % within", brick.online && time(rates.p99_us)));
  });
  const unknown = volume.bricks.filter((brick) => brick.unknown).length;
  const away = volume.bricks.filter((brick) => !brick.online).length - unknown;
  const sets = new Set(volume.bricks.map((brick) => brick.set)).size;
  return make("details", { "data-key": `bricks ${volume.name}` },
    make("summary", { "data-key": `bricks summary ${volume.name}` }, `${many(volume.bricks.length, "brick")}${sets > 1 ? ` in ${sets} sets` : ""}${away ? `, ${away} away` : ""}${unknown ? `, ${unknown} unknown` : ""}`),
    make("div", { class: "wide", tabindex: 0, role: "region", "aria-label": `Bricks of ${volume.name}` },
      make("table", {}, make("thead", {}, make("tr", {}, head("Brick"), head("State"), head("Disk"), head("Free", true), head("Read", true), head("Written", true), head("99 % within", true))),
        make("tbody", {}, rows))));
}

/** The largest folders in the root of a volume with quota. */
function folders({ name }) {
  if (!sizes[name]?.largest.length) return undefined;
  const { folder, largest, warnings } = sizes[name];
  const item = ({ path, used }) => make("li", {}, `${bytes(used.bytes)} in ${many(used.files, "file")}: ${path}`);
  return make("details", { "data-key": `folders ${name}` },
    make("summary", { "data-key": `folders summary ${name}` }, `Largest folders, of ${bytes(folder.used.bytes)} in all`),
    warnings.map((warning) => make("p", { class: "warning" }, warning)),
    make("ul", { class: "quiet" }, largest.map(item)));
}

function clients(volume) {
  if (!volume.clients.length) return make("p", { class: "quiet" }, isSeen(volume) ? "No clients." : "Clients are unknown.");
  const item = (client) => make("li", {}, `${client.process} (${client.address}), ${client.kind}, for ${span(client.connected_ms / 1000)}`);
  return make("details", { "data-key": `clients ${volume.name}` },
    make("summary", { "data-key": `clients summary ${volume.name}` }, many(volume.clients.length, "client")),
    make("ul", { class: "quiet" }, volume.clients.map(item)));
}

function card(volume) {
  const copies = volume.copies === 1 ? "one copy of each file" : `${volume.copies} copies of each file`;
  const title = make("div", { class: "row" }, make("h3", {}, volume.name), make("span", { class: "quiet" }, `${volume.state}, ${copies}`));
  if (volume.state !== "started") return make("article", { class: "card" }, title);
  return make("article", { class: "card" }, title, facts(volume), charts(volume.name), bricks(volume), folders(volume), clients(volume));
}

// --- Nodes ---------------------------------------------------------------------------------------------------------------------

function spare({ at, room, trouble }) {
  const state = trouble ? make("span", { class: "warning" }, "! ") : make("span", { class: "well" }, "✓ ");
  return make("li", {}, state, `${at.host}:${at.path}`, make("p", { class: "quiet" }, trouble ?? `ready, ${bytes(room.bytes_free)} free`));
}

function node(one) {
  const state = one.connected ? make("span", { class: "well" }, "✓ ") : make("span", { class: "error" }, "✕ ");
  const about = one.connected ? `Mortar ${one.program ?? "of an older version"}` : "does not answer";
  return make("li", {}, state, one.name, make("p", { class: "quiet" }, about));
}

// --- Refreshing ----------------------------------------------------------------------------------------------------------------

let status = null;
let told = "";

function draw() {
  verdict(status);
  const serious = JSON.stringify(status.findings);
  if (serious !== told) {
    told = serious;
    $("findings-section").hidden = !status.findings.length;
    show($("findings"), status.findings.map(finding));
  }
  show($("volumes"), status.volumes.length ? status.volumes.map(card) : make("p", { class: "quiet" }, "No volumes yet: mortar volume create"));
  show($("nodes"), status.nodes.map(node));
  $("spares-section").hidden = !status.spares.spares.length;
  show($("spares"), status.spares.spares.map(spare));
  $("taken").textContent = `${status.by}, ${clock(status.taken_ms, true)}`;
}

/** Takes back all that the node has said: nobody sees whether it is still so. */
function forget() {
  document.title = "No answer – Mortar";
  $("verdict").textContent = "✕ This node does not answer";
  $("verdict").className = "verdict error";
  $("findings-section").hidden = $("spares-section").hidden = true;
  show($("volumes"), make("p", { class: "quiet" }, "Unknown. Open the console of another member, or run mortar status there."));
  if (status) {
    show($("nodes"), status.nodes.map((one) => make("li", {}, make("span", { class: "warning" }, "? "), one.name, make("p", { class: "quiet" }, "unknown"))));
    $("taken").textContent = `${status.by} last answered at ${clock(status.taken_ms, true)}`;
  }
  [status, told] = [null, ""];
}

async function get(path) {
  const response = await fetch(path, { signal: AbortSignal.timeout(8000) });
  if (!response.ok) throw new Error(`${path}: ${response.status}`);
  return response.json();
}

async function look(withHistory) {
  if (document.hidden && status) return;
  // A brick that hangs delays only this answer, which is drawn with the next status.
  if (withHistory) get("folders.json").catch(() => ({})).then((told) => { sizes = told; });
  try {
    const [now, before] = await Promise.all([get("status.json"), withHistory ? get("history.json") : history]);
    [status, history] = [now, before];
    draw();
  } catch {
    forget();
  }
}

function choose(chosen) {
  minutes = chosen;
  localStorage.setItem("minutes", chosen);
  for (const button of $("spans").children) button.setAttribute("aria-pressed", Number(button.dataset.minutes) === chosen);
  if (status) draw();
}

$("spans").addEventListener("click", (event) => {
  const chosen = Number(event.target.dataset.minutes);
  if (chosen) choose(chosen);
});
choose(minutes);

(async () => {
  for (let round = 0; ; round += 1) {
    await look(round % 5 === 0);
    await new Promise((resume) => setTimeout(resume, 3000));
  }
})();
document.addEventListener("visibilitychange", () => document.hidden || look(true));
