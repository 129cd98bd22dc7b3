// Shows /overview. Data reaches the page only as text nodes, never as markup. The password stays in memory.
"use strict";
const INTERVAL_MS = 2000, TIMEOUT_MS = 5000, SAMPLE_COUNT = 30;
const samples = [];
let headers = {};

const byId = id => document.getElementById(id);
const count = value => value.toLocaleString("en", { notation: value < 1e5 ? "standard" : "compact", maximumFractionDigits: 1 });
const clock = time => new Date(time).toLocaleTimeString("en-GB");
const sum = values => values.reduce((a, b) => a + b, 0);
const duration = ns => scaled(ns / 1000, 1000, ["µs", "ms", "s"]);
const size = bytes => scaled(bytes, 1024, ["B", "KiB", "MiB", "GiB", "TiB"]);
const pill = (text, tone = text) => element("span", `pill ${tone}`, text);
const tile = (label, value, detail) => element("div", "tile", element("small", "", label), element("b", "", value), detail);

function scaled(value, step, [unit, ...larger]) {
  return value >= step && larger.length ? scaled(value / step, step, larger) : `${count(value)}\u00a0${unit}`;
}

function element(tag, className, ...children) {
  const made = Object.assign(document.createElement(tag), { className });
  made.append(...children);
  return made;
}

function bars(values) {
  const highest = Math.max(...values) || 1, chart = element("div", "bars");
  for (const value of values) chart.appendChild(element("i", "")).style.height = `${100 * value / highest}%`;
  return chart;
}

function table(id, heads, rows, whenEmpty) {
  const row = (tag, cells) => element("tr", "", ...cells.map(cell => element(tag, "", ...[cell].flat())));
  const made = rows.length ? element("table", "", row("th", heads), ...rows.map(cells => row("td", cells))) : element("p", "", whenEmpty);
  if (!made.isEqualNode(byId(id).firstChild)) byId(id).replaceChildren(made); // keeps selected text
}

function showTiles(view) {
  if (samples.at(-1)?.start_time_ms !== view.numbers.start_time_ms) samples.length = 0;
  samples.push({ ...view.node.counters, ...view.numbers, seconds: performance.now() / 1000 });
  samples.splice(0, samples.length - SAMPLE_COUNT - 1);
  const levels = name => samples.slice(-SAMPLE_COUNT).map(one => one[name] ?? 0);
  const rates = name => samples.slice(1).map((one, at) => Math.max(0, one[name] - samples[at][name] || 0) / (one.seconds - samples[at].seconds));
  byId("tiles").replaceChildren(...[
    ["Commands/s", rates("commands")], ["Failures/s", rates("requests_failed")],
    ["Pending requests", levels("requests_pending")], ["Clients", levels("clients")],
    ["Log size", levels("log_bytes"), size], ["Free disk space", levels("disk_free_bytes"), size],
  ].map(([label, values, format = count]) =>
    tile(label, values.length ? format(values.at(-1)) : "–", bars([...Array(SAMPLE_COUNT - values.length).fill(0), ...values]))));
}

function showCluster({ node, cluster, alerts, groups, ranges }) {
  document.title = byId("place").textContent = `${cluster} · node ${node.node} · ${node.design} · term ${node.term}`;
  const has = severity => alerts.some(alert => alert[1] === severity);
  byId("state").replaceChildren(has("page") ? pill("failing", "page") : has("ticket") ? pill("degraded", "ticket") : pill("healthy"));
  byId("alerts").replaceChildren(...alerts.map(([name, severity, text]) => element("div", `alert ${severity}`, element("b", "", name), ` ${text}`)));
  const role = one => one.role ?? (!one.reachable ? "unreachable" : one.node === node.leader ? "leader" : "reachable");
  const nodes = [node, ...node.peers].sort((a, b) => a.node - b.node);
  byId("nodes").replaceChildren(...nodes.map(one => tile(one.address ?? "this node", `Node ${one.node}`, pill(role(one)))));
  table("keyspaces", ["Keyspace", "Consistency", "Design"], node.keyspaces.map(one => [one.name, one.consistency, one.design]), "No declared keyspaces.");
  const voters = one => one.voters.map(voter => pill(voter, voter === one.leader ? "leader" : ""));
  table("ranges", ["Name", "Voters", "Size", "Requests/s"], [
    ...groups.map(one => [`group ${one.id}`, voters(one), "–", "–"]),
    ...ranges.map(one => [[one.keyspace, element("small", "", ` ${one.id.replace(/(.{6}).+/, "$1…")}`)], voters(one), size(one.size_bytes), count(one.requests_per_s)]),
  ]);
}

function showLatencies({ histograms, buckets_ns, slow }) {
  function quantile(counts, share) {
    let left = share * sum(counts);
    const bound = buckets_ns[counts.findIndex(one => (left -= one) <= 0)];
    return bound ? `≤ ${duration(bound)}` : `> ${duration(buckets_ns.at(-1))}`;
  }
  table("latencies", ["Work", "Median", "99 %", "Count", "Distribution"], histograms.filter(one => sum(one[2].counts)).map(
    ([kind, keyspace, { counts }]) => [[kind, element("small", "", ` ${keyspace}`)], quantile(counts, .5), quantile(counts, .99), count(sum(counts)), bars(counts)]
  ), "Nothing is measured yet.");
  table("slow", ["Time", "Commands", "Total", "Stages"], slow.map(one => [
    clock(one.time_ms), `${one.commands.slice(0, 2).join(" ")} ×${one.request_count}`, duration(1000 * sum(Object.values(one.stages_us))),
    element("small", "", Object.entries(one.stages_us).map(([stage, us]) => `${stage} ${duration(1000 * us)}`).join(" · ")),
  ]), "No slow requests.");
}

function showServices(view) {
  const jobs = ["Ready", "Running", "Delayed", "Blocked", "Failed", "Done", "Workers"];
  for (const [id, heads] of [["queues", jobs], ["workflows", jobs], ["locks", ["Places", "Holders", "Waiting"]]]) {
    const row = ([name, counts]) => [view.has_names ? name : "Total", ...heads.map(head => count(counts[head.toLowerCase()]))];
    table(id, ["Name", ...heads], Object.entries(view[id]).map(row), `No ${id}.`);
  }
  const events = view.events.slice(-100).reverse().map(one => [clock(one.time), pill(one.level.toLowerCase()), one.message]);
  table("events", ["Time", "Level", "Message"], events, view.has_names ? "No events." : "Enter the password to see events.");
  byId("login").hidden = view.has_names;
}

async function refresh() {
  try {
    const response = await fetch("overview", { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.status === 401) {
      headers = {};
      byId("password").setCustomValidity(await response.text());
      byId("password").reportValidity();
      return;
    }
    const view = await response.json();
    for (const show of [showCluster, showTiles, showLatencies, showServices]) show(view);
    document.querySelector("main").className = "";
  } catch (error) {
    console.error(error);
    byId("state").replaceChildren(pill("this node does not respond", "page"));
    document.querySelector("main").className = "stale";
  }
}

async function poll() {
  if (!document.hidden) await refresh();
  setTimeout(poll, INTERVAL_MS);
}

byId("password").oninput = event => event.target.setCustomValidity("");
byId("login").onsubmit = event => {
  event.preventDefault();
  headers = { Authorization: `Bearer ${String.fromCharCode(...new TextEncoder().encode(byId("password").value))}` };
  refresh();
};
poll();
