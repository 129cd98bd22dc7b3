// Shows /overview. Data reaches the page only as text nodes, never as markup. The password stays in memory.
"use strict";
const INTERVAL_MS = 2000, TIMEOUT_MS = 5000;
let headers = {}, hasNames = false, needsOtherLogin = false;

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

function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

function curve(values, tone = "") {
  const highest = Math.max(...values) || 1, end = Math.max(values.length - 1, 1);
  const points = values.map((value, at) => `${at},${40 - 37 * value / highest}`).join(" ");
  return shape("svg", { class: `curve ${tone}`, viewBox: `0 0 ${end} 42`, preserveAspectRatio: "none" },
    shape("polygon", { points: `0,42 ${points} ${end},42` }), shape("polyline", { points }));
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

function showTiles({ samples }) {
  const levels = name => samples.map(one => one[name]);
  const rates = name => samples.slice(1).map((one, at) => 1000 * one[name] / Math.max(one.time_ms - samples[at].time_ms, 1000));
  const bound = ns => ns ? `≤ ${duration(ns)}` : "–";
  byId("tiles").replaceChildren(...[
    ["Requests/s", rates("request_count")], ["Failures/s", rates("failed_count"), count, sum(levels("failed_count")) ? "error" : "healthy"],
    ["99 % of requests", levels("request_ns"), bound], ["99 % of disk syncs", levels("sync_ns"), bound],
    ["Pending requests", levels("pending_count")], ["Free disk space", levels("free_bytes"), size],
  ].map(([label, values, format = count, tone]) => tile(label, values.length ? format(values.at(-1)) : "–", curve(values, tone))));
}

// This node on top, and its link to each peer.
function showNodes({ node }) {
  const step = Math.max(120, 360 / (node.peers.length || 1)), width = step * (node.peers.length || 1), x = at => step * (at + .5);
  const role = one => !one.reachable ? "unreachable" : node.behind.includes(one.node) ? "behind" : one.node === node.leader ? "leader" : "reachable";
  const disc = (id, state, detail, left, top, [dx, dy]) => shape("g", { class: state, transform: `translate(${left} ${top})` },
    shape("circle", { r: 22 }), shape("text", { y: 6, class: "id" }, id),
    shape("text", { x: dx, y: dy }, state), shape("text", { x: dx, y: dy + 15, class: "detail" }, detail));
  byId("nodes").replaceChildren(shape("svg", { viewBox: `0 0 ${width} 180` },
    ...node.peers.map((one, at) => shape("path", { class: role(one), d: `M${width / 2} 50C${width / 2} 90 ${x(at)} 55 ${x(at)} 94` })),
    ...node.peers.map((one, at) => disc(one.node, role(one), one.address.replace(/(.{20}).{2,}/, "$1…"), x(at), 116, [0, 40])),
    disc(node.node, node.standing || node.role, "this node", width / 2, 28, [62, -3])));
}

function showDrills({ drill, may_drill, node }) {
  byId("drills").disabled = drill === null || !may_drill;
  byId("drill-hint").textContent = drill === null ? "disabled in the configuration" : may_drill ? `on node ${node.node}, for 30 s`
    : headers.Authorization ? "only with http_password" : "sign in first";
  for (const button of byId("drills").children) button.ariaPressed = button.value === drill;
}

// The pages on which the cause of an alert can be seen or repaired.
const ALERT_PAGES = [
  [/^Quorate(QueueUnattended|DeadLetters)$/, "Queues", "queues"], [/^QuorateQueueUnattended$/, "Runs", "runs"],
  [/^QuorateRunsPaused$/, "Paused runs", "runs?status=paused"], [/^QuorateRunsFailed$/, "Failed runs", "runs?status=failed"], [/^QuorateSqlBlocked$/, "SQL", "sql"],
  [/^QuoratePostgresql(Blocked|LongTransaction|Connections|Wraparound|StandbyBehind|DiskShort)$/, "PostgreSQL", "postgresql"],
];

function linksOf(alert) {
  const pages = [...ALERT_PAGES.filter(([names]) => names.test(alert)), [null, "Runbook", `runbook?alert=${encodeURIComponent(alert)}`]];
  return pages.flatMap(([, text, view]) => [" · ", Object.assign(element("a", "", text), { href: `#/${view}` })]);
}

function showCluster({ node, cluster, alerts, groups, ranges }) {
  byId("place").textContent = `${cluster} · node ${node.node} · ${node.design} · term ${node.term} · v${node.version}`
    + ` · backups: ${node.backups || "none"}`;
  if (!byId("node").hidden) document.title = byId("place").textContent;
  const has = severity => alerts.some(alert => alert[1] === severity);
  byId("state").replaceChildren(has("page") ? pill("failing", "page") : alerts.length ? pill("degraded", "ticket") : pill("healthy"));
  const shown = alerts.length ? alerts : [["No alerts.", "healthy", "No connected node sees a problem."]];
  const made = shown.map(([name, severity, text]) => element("div", `alert ${severity}`, element("b", "", name), ` ${text}`, ...alerts.length ? linksOf(name) : []));
  const old = [...byId("alerts").children];
  if (old.length !== made.length || made.some((one, at) => !one.isEqualNode(old[at]))) byId("alerts").replaceChildren(...made); // keeps the focus
  table("keyspaces", ["Keyspace", "Consistency", "Design"], node.keyspaces.map(one => [one.name, one.consistency, one.design]), "No declared keyspaces.");
  const voters = one => one.voters.map(voter => pill(voter, voter === one.leader ? "leader" : ""));
  table("ranges", ["Name", "Voters", "Size", "Requests/s"], [
    ...groups.map(one => [`group ${one.id}`, voters(one), "–", "–"]),
    ...ranges.map(one => [[one.keyspace, element("small", "", ` ${one.id.replace(/(.{6}).+/, "$1…")}`)], voters(one), size(one.size_bytes), count(one.requests_per_s)]),
  ]);
}

function showPostgresql({ node: { node, postgresql: info, backups, backup_spans } }) {
  byId("postgresql").hidden = byId("postgresql-tab").hidden = !info;
  if (!info) return;
  const { load } = info, seconds = value => value < 120 ? `${count(value)}\u00a0s` : `${count(Math.round(value / 60))}\u00a0min`;
  byId("postgresql-place").textContent = `version ${info.release || info.version || "–"} · epoch ${info.epoch}`;
  const figure = (label, alert, value, detail) => {
    const made = tile(label, value, element("small", "", detail));
    made.classList.toggle("problem", info.problems.some(problem => problem.alert === `QuoratePostgresql${alert}`));
    return made;
  };
  const isDown = !info.is_serving || info.problems.some(problem => problem.alert === "QuoratePostgresqlDown");
  const service = isDown ? "not serving" : !load && info.members.includes(node) ? "does not answer" : info.is_read_only ? "read-only" : "serving";
  byId("postgresql-load").replaceChildren(
    figure("Primary", "Down", info.primary ? `node ${info.primary}` : "none", service),
    figure("Connections", "Connections", load ? count(load.connection_count) : "–", `of ${count(info.session_count_max)}`),
    figure("Oldest transaction", "LongTransaction", load ? seconds(load.oldest_transaction_s) : "–", load?.oldest_transaction_pid ? `process ${load.oldest_transaction_pid}` : ""),
    figure("Blocked queries", "Blocked", load ? count(load.blocked_count) : "–", load?.blocker_pid ? `${seconds(load.longest_block_s)} behind process ${load.blocker_pid}` : ""),
    figure("Age of transaction ids", "Wraparound", load ? count(load.transaction_id_age) : "–", "of at most 2.1B"),
    figure("Free disk space", "DiskShort", size(info.free_bytes), `on node ${node}`));
  table("postgresql-nodes", ["Node", "State", "Lag", "Port"], Object.entries(info.ports).map(([id, port]) => {
    const lag = load?.replay_lag_bytes[id];
    const state = Number(id) === info.primary ? pill("primary", "leader") : lag !== undefined ? pill("standby", "healthy")
      : !info.members.includes(Number(id)) ? pill("not a member", "") : load ? pill("not replicating", "ticket") : pill("unknown", "ticket");
    return [id, state, lag === undefined ? "" : `${size(lag)} · ${seconds(load.replay_lag_s[id])}`, port];
  }), "No node has started it yet.");
  byId("postgresql-archive").replaceChildren(`Archive: ${backups || "no backups are configured"}`,
    ...backup_spans.flatMap(line => [element("br"), line.replace("PostgreSQL: ", "")]));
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

function named(section, name) {
  const view = { queues: "jobs?queue", workflows: "runs?workflow" }[section];
  return view ? Object.assign(element("a", "", name), { href: `#/${view}=${encodeURIComponent(name)}` }) : name;
}

function showServices(view) {
  const jobs = ["Ready", "Running", "Delayed", "Blocked", "Failed", "Done", "Workers"];
  const runs = ["Running", "Paused", "Failed", "Cancelled", "Succeeded", "Workers"];
  for (const [id, heads] of [["queues", jobs], ["workflows", runs], ["locks", ["Places", "Holders", "Waiting"]]]) {
    const cell = (counts, key) => count(counts[`runs_${key}`] ?? counts[key]); // a workflow also has the counts of its queue
    const row = ([name, counts]) => [view.has_names ? named(id, name) : "Total", ...heads.map(head => cell(counts, head.toLowerCase()))];
    table(id, ["Name", ...heads], Object.entries(view[id]).map(row), `No ${id}.`);
  }
  const events = view.events.slice(-100).reverse().map(one => [clock(one.time), pill(one.level.toLowerCase()), one.message]);
  const whyHidden = headers.Authorization ? "Events need http_password, or a user with +quorate.report." : "Sign in to see events.";
  table("events", ["Time", "Level", "Message"], events, view.has_names ? "No events." : whyHidden);
  hasNames = view.has_names;
  showLogin();
}

function showLogin() {
  byId("logout").hidden = !headers.Authorization;
  byId("login").hidden = !needsOtherLogin && (Boolean(headers.Authorization) || (hasNames && !byId("node").hidden));
}

// Removes all that a login has shown. The page itself has nothing in these elements.
const OUTPUTS = [...document.querySelectorAll("#node [id]:empty, #place")];
function clearNode() {
  for (const output of OUTPUTS) output.replaceChildren();
  if (!byId("node").hidden) document.title = "Quorate";
  hasNames = false;
  showLogin();
}

function useLogin(next) {
  headers = next;
  clearNode();
  dispatchEvent(new Event("login"));
  refresh();
}

function showRefusal(status, reason) {
  // A user that may not see the node may still see its runs and jobs.
  byId("state").replaceChildren(pill(status === 401 ? "sign in to see this node" : reason, "ticket"));
  document.querySelector("main").className = "stale";
  if (status === 401 || status === 403) clearNode();
  if (status !== 401 || !headers.Authorization) return;
  useLogin({});
  byId("password").setCustomValidity(`The user or the password is wrong. The node says: ${reason}`);
  byId("password").reportValidity();
}

async function refresh() {
  try {
    const sent = headers, response = await fetch("overview", { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    const text = await response.text();
    if (sent !== headers) return;
    if (!response.ok) return showRefusal(response.status, text);
    const view = JSON.parse(text);
    for (const show of [showCluster, showPostgresql, showNodes, showDrills, showTiles, showLatencies, showServices]) show(view);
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
  useLogin({ Authorization: `Bearer ${String.fromCharCode(...new TextEncoder().encode(byId("password").value))}` });
};
byId("logout").onclick = () => {
  byId("password").value = "";
  useLogin({});
};
for (const button of byId("drills").children) button.onclick = async () => {
  byId("drill-error").textContent = await fetch(`drills/${button.value}`, { method: "POST", headers, signal: AbortSignal.timeout(TIMEOUT_MS) })
    .then(response => response.ok ? "" : response.text(), () => "The node did not respond; the drill may have started.");
  refresh();
};
poll();
