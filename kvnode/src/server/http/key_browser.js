// The key browser of the status page. It only reads, through the same requests as any client.
//
// Keys and values are strings with one character per byte. They come from other users, so they
// enter the page only as text nodes, after `readable`.
"use strict";
const ROWS = 100; // in a table, before "Show more"
const PREVIEW_LEN = 120, VALUE_LEN = 65536; // bytes of a value in a table, and by itself
const KEY_LEN = 2048; // two keys of this length, percent-encoded, fit into a request
let loading = new AbortController();

// Bytes.

const binary = array => Array.from(array, byte => String.fromCharCode(byte)).join("");
const octets = raw => Uint8Array.from(raw, char => char.charCodeAt(0));
const utf8 = text => binary(new TextEncoder().encode(text));
const hex = (raw, mark) =>
  Array.from(octets(raw), byte => mark + byte.toString(16).padStart(2, "0")).join("");
const fromHex = digits => String.fromCharCode(parseInt(digits, 16));
const field = (line, name) => name in line ? utf8(line[name]) : atob(line[`${name}_b64`] ?? "");
const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const SEQUENCE =
  /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -\[\]-~]/g;

// Escapes invalid UTF-8, and characters that are invisible or change the direction of text.
function readable(raw, kept = "") {
  return raw.replace(SEQUENCE, sequence => {
    if (kept.includes(sequence)) return sequence;
    const short = { "\\": "\\\\", "\n": "\\n", "\t": "\\t", "\r": "\\r" }[sequence];
    try {
      const char = DECODER.decode(octets(sequence));
      return short ?? (/[\p{C}\p{Z}]/u.test(char) ? hex(sequence, "\\x") : char);
    } catch { return hex(sequence, "\\x"); }
  });
}
// The reverse, for what a user types.
const typed = text => utf8(text).replace(/\\(x[0-9a-f]{2}|[\\ntr])/g, (_, code) =>
  ({ "\\": "\\", n: "\n", t: "\t", r: "\r" })[code] ?? fromHex(code.slice(1)));
const brief = raw => readable(raw.slice(0, PREVIEW_LEN)) + (raw.length > PREVIEW_LEN ? "…" : "");

// The first key after all with this prefix, or null.
function prefixEnd(prefix) {
  const stem = prefix.replace(/\xff+$/, "");
  return stem ? stem.slice(0, -1) + String.fromCharCode(stem.at(-1).charCodeAt(0) + 1) : null;
}

// Requests and addresses.

function query(parameters) {
  const encoded = value => `${value}`.replace(/[^\w/.-]/g, char => hex(char, "%"));
  const given = Object.entries(parameters).filter(([, value]) => value);
  return given.map(([name, value], at) => `${at ? "&" : "?"}${name}=${encoded(value)}`).join("");
}
function route() {
  const [view, ...pairs] = location.hash.slice(1).split(/[?&]/);
  const decoded = text => text.replace(/%([0-9a-f]{2})/gi, (_, digits) => fromHex(digits));
  return [view, Object.fromEntries(pairs.map(pair => pair.split("=").map(decoded)))];
}
async function lines(path, parameters = {}) {
  // Without TLS a node cannot tell its own page from others, and refuses any referrer.
  const options = { headers: credentials, referrerPolicy: "no-referrer", signal: loading.signal };
  const response = await fetch(path + query(parameters), options), text = await response.text();
  if (!response.ok) throw Object.assign(new Error(text.trim()), { status: response.status });
  // The id of a lease may be too large for a number.
  const exact = text.replace(/([{,]"lease":)(\d+)/g, '$1"$2"');
  const found = exact.split("\n").filter(line => line).map(line => JSON.parse(line));
  if (found.at(-1)?.error) throw new Error(found.at(-1).error);
  return found;
}

// Parts of views.

function box(name, kind, ...children) {
  const made = element(name, "", kind);
  made.append(...children);
  return made;
}
const link = (text, view, parameters, kind) =>
  Object.assign(element("a", text, kind), { href: `#${view}${query(parameters)}` });
const note = text => element("p", text, "dim");
const failure = error => element("p", error.message, "bad");
const duration = ms => typeof ms === "number" ? age(Math.round(ms / 1000)) : "–";
const leaseLink = id => id ? link(id, "lease", { id }) : "";
const preview = line =>
  element("span", readable(field(line, "value")) + (line.length ? "…" : ""), "data");
const keyLink = (key, at, start = 0) => key.length < KEY_LEN
  ? link(brief(key.slice(start)) || "(this key)", "key", { key, at }, "data")
  : element("span", `(too long, use kvcli) ${brief(key.slice(start))}`, "data dim");
const holder = line => [line.user ?? "–", line.host ?? "–", duration(line.age_ms)];

// `rows` is an iterator, perhaps an asynchronous one. Only those that are shown are taken from it.
async function table(titles, rows, ifEmpty) {
  let next = await rows.next();
  if (next.done) return note(ifEmpty);
  const body = box("tbody"), more = element("button", "Show more");
  const cell = content => box("td", content.classList?.contains("data") ? "long" : "", content);
  async function extend() {
    more.hidden = true;
    for (let count = 0; count < ROWS && !next.done; count++, next = await rows.next()) {
      body.append(box("tr", "", ...titles.map((_, at) => cell(next.value[at] ?? ""))));
    }
    more.hidden = next.done;
  }
  await extend();
  more.onclick = () => extend().catch(error => more.replaceWith(failure(error)));
  const head = box("thead", "", box("tr", "", ...titles.map(title => element("th", title))));
  return box("div", "wide", box("table", "", head, body), more);
}
function* each(items, row) { for (const item of items) yield row(item); }

// A link for each folder of a key or prefix.
function path(key, at) {
  let prefix = "";
  const parts = (key.match(/[^/]*\/|[^/]+/g) ?? []).map(part => part.endsWith("/")
    ? link(brief(part), "keys", { prefix: prefix += part, at }, "data")
    : element("span", readable(part), "data"));
  return box("h2", "path", link("All keys", "keys", { at }), ...parts);
}
const past = (at, view, parameters) => !at ? "" : box("p", "warn",
  /^\d+$/.test(at) ? `As of position ${at}. ` : `As of ${readable(at)} ago. `,
  link("Show the present", view, parameters));

// Views.

// The keys and folders in a prefix. A request begins after the last folder, however large that is.
async function* children(prefix, at) {
  const start = prefix.lastIndexOf("/") + 1;
  for (let from = prefix; from !== null;) {
    const found = await lines("/kv/", { prefix, from, at, limit: ROWS, cut: PREVIEW_LEN });
    for (const line of found) {
      const key = field(line, "key"), head = key.slice(0, KEY_LEN);
      if (from === null || key < from) continue;
      const folder = head.slice(0, head.indexOf("/", prefix.length) + 1);
      from = folder || key.length >= KEY_LEN ? prefixEnd(folder || head) : key + "\0";
      yield folder
        ? [link(brief(folder.slice(start)), "keys", { prefix: folder, at }, "data folder")]
        : [keyLink(key, at, start), preview(line), line.modified, leaseLink(line.lease)];
    }
    if (found.length < ROWS) return;
  }
}

async function keysView({ prefix = "", at }, roles) {
  const top = [path(prefix, at), past(at, "keys", { prefix })];
  if (roles.some(role => prefix.startsWith(role.prefix))) {
    const titles = ["Key", "Value", "Modified", "Lease"];
    return [[...top, await table(titles, children(prefix, at), "There are no keys here.")]];
  }
  const within = roles.filter(role => role.prefix.startsWith(prefix));
  const row = ({ prefix, role }) =>
    [link(brief(prefix), "keys", { prefix, at }, "data folder"), role];
  const none = "You have no role for these keys.";
  return [[...top, await table(["Prefix", "Your role"], each(within, row), none)]];
}

function record(line, download) {
  const value = field(line, "value");
  const facts = Object.entries({
    Size: bytes(line.length ?? value.length), Version: line.version, Modified: line.modified,
    Created: line.created, Writes: line.writes, Lease: leaseLink(line.lease),
  }).filter(([, fact]) => fact);
  const button = element("button", "Download");
  button.onclick = () => download().catch(error => button.replaceWith(failure(error)));
  const fact = ([name, fact]) => box("span", "", element("span", `${name} `, "dim"), fact);
  return [
    box("div", "bar", ...facts.map(fact), button),
    value ? element("pre", readable(value, "\\\n\t"), "data") : note("The value is empty."),
    line.length ? note(`These are the first ${bytes(VALUE_LEN)}.`) : "",
  ];
}

// The lines in which two values differ. Spaces at the end of a line are escaped, too.
function comparison(before, after) {
  const hasFeed = before.endsWith("\n") || after.endsWith("\n");
  function row({ sign, place, raw, isStart, isEnd }) {
    const line = readable(raw.replace(/\n$/, "")), trimmed = line.trimEnd();
    const text = trimmed + hex(line.slice(trimmed.length), "\\x");
    const lacksFeed = hasFeed && sign && isEnd && !raw.endsWith("\n");
    const shown = box("span", `data wrapped ${{ "-": "bad", "+": "good" }[sign] ?? "dim"}`,
      `${isStart ? "" : "…"}${text}${isEnd ? "" : "…"}`,
      lacksFeed ? element("span", " (no line feed at the end)", "dim") : "");
    return [place, sign, shown];
  }
  const rows = each(differingLines(before, after), row);
  return table(["Line", "", "Text"], rows, "The value is the same as before.");
}

async function keyView({ key = "", at }) {
  const read = async (at, cut) => (await lines("/kv/", { prefix: key, limit: 1, at, cut }))
    .find(line => field(line, "key") === key);
  // A cluster below level 5 takes no `at`.
  const line = await read(at || "now", VALUE_LEN)
    .catch(error => !at && error.status === 400 ? read("", VALUE_LEN) : Promise.reject(error));
  async function download() {
    const whole = await read(at);
    if (whole?.version !== line.version) throw new Error("The key has changed: refresh.");
    const file = new Blob([octets(field(whole, "value"))], { type: "application/octet-stream" });
    const href = URL.createObjectURL(file);
    Object.assign(box("a"), { href, download: "value.bin" }).click();
    URL.revokeObjectURL(href);
  }
  const row = change => [link(change.position, "key", { key, at: change.position }),
    duration(change.age_ms), change.event, change.version, preview(change), change.user ?? "–"];
  const titles = ["Position", "Age", "Event", "Version", "Value", "User"];
  const changes = await lines("/history", { key, cut: PREVIEW_LEN }).then(found =>
    table(titles, each(found.reverse(), row), "The history has no change of this key."), failure);
  const present = line ? record(line, download) : [note("There is no such key.")];
  async function lastChange() {
    const whole = line.length ? read(line.modified) : line;
    const [before, after] = await Promise.all([read(line.modified - 1), whole]);
    return comparison(field(before, "value"), field(after, "value"));
  }
  const unknown = error => note(`The earlier value cannot be read: ${error.message}`);
  const changed = line?.writes > 1
    ? [[element("h2", `Changed at position ${line.modified}`), await lastChange().catch(unknown)]]
    : [];
  return [
    [path(key, at), past(at, "key", { key }), ...present],
    ...changed,
    [element("h2", "History"), changes],
  ];
}

async function leasesView() {
  const titles = ["Lease", "TTL", "Left", "Keys and locks", "User", "Host", "Age"];
  const row = line => [leaseLink(line.lease), duration(line.ttl_ms), duration(line.remaining_ms),
    line.keys, ...holder(line)];
  const rows = each(await lines("/leases"), row);
  return [[element("h2", "Leases"), await table(titles, rows, "No leases that you may see.")]];
}

async function leaseView({ id = "0" }) {
  const rows = each(await lines("/leases", { id }), line => [keyLink(field(line, "key"))]);
  return [[element("h2", `Lease ${id}`), await table(["Key"], rows, "It has no keys.")]];
}

async function locksView() {
  const titles = ["Name", "State", "Mode", "Token", "Left", "User", "Host", "Age", "Value"];
  const mode = line => line.slots ? `slots=${line.slots}` : line.shared ? "shared" : "exclusive";
  const row = line => [element("span", brief(field(line, "key")), "data"),
    line.held ? element("span", line.cache ? "cached" : "held", "good") : "waiting",
    mode(line), line.token, duration(line.remaining_ms), ...holder(line),
    element("span", brief(field(line, "value")), "data")];
  const rows = each(await lines("/locks"), row);
  return [[element("h2", "Locks"), await table(titles, rows, "No locks that you may see.")]];
}

// Each view returns the contents of its sections.
const VIEWS = new Map(Object.entries(
  { keys: keysView, key: keyView, leases: leasesView, lease: leaseView, locks: locksView }));

// Shows who the user is, and returns its roles. Only the node enforces them.
async function identify() {
  const [{ name, enforced, refusal }, ...roles] = await lines("/whoami").catch(error =>
    error.status === 401 ? [{ enforced: true, refusal: error }] : Promise.reject(error));
  const isUnknown = enforced && !name, hasToken = "Authorization" in credentials;
  get("user").textContent = name ?? "";
  get("sign-out").hidden = !name || !hasToken;
  get("sign-in").hidden = !isUnknown || !isSecureContext;
  if (!enforced) return [{ prefix: "" }];
  if (name) return roles.map(line => ({ role: line.role, prefix: field(line, "prefix") }));
  credentials = {};
  if (!isSecureContext) throw new Error("Only users may read keys, and signing in needs TLS.");
  if (refusal && hasToken) throw refusal;
  return null;
}

async function show() {
  loading.abort();
  const { signal } = loading = new AbortController();
  const [name, parameters] = route(), view = VIEWS.get(name);
  if (parameters.at === "now") delete parameters.at;
  for (const tab of document.querySelectorAll("nav a")) {
    tab.ariaCurrent = tab.hash.startsWith(view ? `#${name}` : "#cluster") ? "page" : null;
  }
  get("overview").hidden = !!view;
  get("browser").hidden = get("refresh").hidden = !view;
  if (!view) return;
  get("prefix").value = readable(parameters.prefix ?? parameters.key ?? "");
  get("at").value = readable(parameters.at ?? "");
  get("view").ariaBusy = "true";
  const sections = await identify().then(roles => roles ? view(parameters, roles) : [])
    .catch(error => [[failure(error)]]);
  if (signal.aborted) return;
  get("search").hidden = !name.startsWith("key") || !get("sign-in").hidden;
  get("view").replaceChildren(...sections.map(parts => box("section", "", ...parts)));
  get("view").ariaBusy = "false";
}

get("search").onsubmit = event => {
  event.preventDefault();
  const text = typed(get("prefix").value), at = utf8(get("at").value.trim());
  const hash = event.submitter?.id === "open" && text
    ? `#key${query({ key: text, at })}` : `#keys${query({ prefix: text, at })}`;
  if (location.hash === hash) show(); else location.hash = hash;
};
get("sign-in").onsubmit = event => {
  event.preventDefault();
  credentials = { Authorization: `Bearer ${get("token").value.trim()}` };
  get("token").value = "";
  show();
};
get("sign-out").onclick = () => location.reload();
get("refresh").onclick = show;
addEventListener("hashchange", show);
show();
