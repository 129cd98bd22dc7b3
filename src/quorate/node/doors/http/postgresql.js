// The view of what is slow in PostgreSQL. It uses the helpers of application.js. Data reaches the page only as text nodes.
"use strict";
const ADMINISTRATORS_ONLY = "Only administrators see statements, sessions and tables. Sign in as admin: followed by the administrator’s password. "
  + "In a directory of quorate up or quorate init, that is in the file “admin-password”.";
const PLOT_S_MIN = 120, PLOT_HEIGHT = 100, LINE_COLOUR_COUNT = 5, BRIEF_LENGTH_MAX = 260, FINDING_COUNT_MAX = 3, BRIEF_ROW_COUNT = 8;
// What the user has unfolded. The view is drawn again every few seconds.
const unfolded = new Set();

const percent = share => `${count(share < .1 ? 100 * share : Math.round(100 * share))}\u00a0%`;
const span = s => s < 1 ? duration(1e9 * s) : took({ started_at: 1, ended_at: 1 + s });
const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
const titled = (title, detail) => [title, element("small", "", detail)];
const withId = (id, made) => Object.assign(made, { id });
const meter = share => make("div", { className: "meter" }, withStyle(element("i", ""), { width: `${100 * Math.min(share, 1)}%` }));

function withStyle(made, style) {
  Object.assign(made.style, style);
  return made;
}

// Returns a place that has `draw(isUnfolded)`, and a button that changes it.
function foldable(key, label, draw) {
  const place = make("div", {}), toggle = button("", () => { unfolded.delete(key) || unfolded.add(key); fill(); }, "fold");
  function fill() {
    toggle.textContent = unfolded.has(key) ? "Show less" : label;
    place.replaceChildren(draw(unfolded.has(key)));
  }
  fill();
  return make("div", { className: "foldable" }, place, toggle);
}

// An ORM lists all columns first, but the conditions say more.
function statementText(text) {
  if (!text) return note("Its text is not known.");
  let brief = text.replace(/\s+/g, " ").replace(/^SELECT (?:(?! FROM ).){60,} FROM /, "SELECT … FROM ");
  if (brief.length > BRIEF_LENGTH_MAX) brief = `${brief.slice(0, BRIEF_LENGTH_MAX)}…`;
  const draw = isWhole => make("code", { className: isWhole ? "whole" : "" }, isWhole ? text : brief);
  return brief === text.replace(/\s+/g, " ") ? draw(false) : foldable(text, "Show all", draw);
}

function briefGrid(key, heads, rows, whenEmpty) {
  const draw = isWhole => grid(heads, isWhole ? rows : rows.slice(0, BRIEF_ROW_COUNT), whenEmpty);
  return rows.length > BRIEF_ROW_COUNT ? foldable(key, `Show ${rows.length - BRIEF_ROW_COUNT} more`, draw) : draw(true);
}

// -- plots --------

// A line has a gap where samples are missing, as during an election.
function pieces(points, interval_s) {
  const found = [];
  points.forEach((point, at) => at && point[0] - points[at - 1][0] < 1.8 * interval_s ? found.at(-1).push(point) : found.push([point]));
  return found;
}

function plot(history, start_s, [title, lines, format, least]) {
  const width = history.time_s - start_s, highest = Math.max(least, ...lines.flatMap(series => series.points.map(point => point[1])));
  const place = ([time_s, value]) => `${time_s - start_s},${PLOT_HEIGHT * (1 - value / highest)}`;
  const colour = series => `series-${series.node && (series.node - 1) % LINE_COLOUR_COUNT + 1}`;
  const latest = ({ points }) => history.time_s - points.at(-1)[0] < 3 * history.interval_s ? points.at(-1)[1] : null;
  const shown = value => value === null ? "–" : format(value);
  const drawn = lines.flatMap(series => pieces(series.points, history.interval_s).map(points => shape("g", { class: colour(series) },
    ...series.node ? [] : [shape("polygon", { points: [[points[0][0], 0], ...points, [points.at(-1)[0], 0]].map(place).join(" ") })],
    shape("polyline", { points: [points[0], ...points].map(place).join(" ") }))));
  const marks = history.failovers.map(({ time_s }) => shape("path", { class: "failover", d: `M${time_s - start_s} 0V${PLOT_HEIGHT}` }));
  const figures = lines.map(series => series.node ? make("span", { className: colour(series) }, element("small", "", `node ${series.node} `), shown(latest(series)))
    : make("b", {}, shown(latest(series))));
  return make("figure", {}, make("figcaption", {}, title), make("div", { className: "figures" }, figures.length ? figures : make("b", {}, "–")),
    element("small", "", format(highest)),
    shape("svg", { viewBox: `0 0 ${width} ${PLOT_HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": title }, ...drawn, ...marks),
    make("div", { className: "times" }, [start_s, history.time_s].map(time_s => element("small", "", clock(1000 * time_s).slice(0, 5)))));
}

function plotsCard(history) {
  if (history.error) return card("The last hour", warning(history.error.message));
  const plots = [["Transactions/s", history.transactions_per_s, count, 1], ["WAL/s", history.wal_bytes_per_s, size, 1024],
    ["Lag of the standbys", history.lag_bytes, size, 2 ** 20], ["Free disk space", history.free_bytes, size, 1],
    ["Busiest relay, of one core", history.relay_load, percent, 1]];
  const start_s = Math.min(history.time_s - PLOT_S_MIN, ...plots.flatMap(([, lines]) => lines.map(series => series.points[0][0])));
  return withId("plots", card("The last hour", make("div", { className: "plots" }, plots.map(one => plot(history, start_s, one))),
    line(...history.failovers.slice(-6).map(({ time_s, primary, former_primary }) => make("small", { className: "failover" },
      `${clock(1000 * time_s)} node ${primary} became the primary ${primary === former_primary ? "again" : `after node ${former_primary}`}`)))));
}

// -- sessions --------

// Returns each session once, after the first one that blocks it, with its depth and the sessions that wait behind it.
function blockingOrder(sessions) {
  const byPid = new Map(sessions.map(session => [session.pid, session])), behind = new Map(), order = [], seen = new Set();
  for (const session of sessions) for (const pid of session.blocked_by) behind.set(pid, [...behind.get(pid) ?? [], session]);
  function visit(session, depth) {
    if (seen.has(session)) return;
    seen.add(session);
    const waiting = new Set(behind.get(session.pid));
    for (const other of waiting) for (const next of behind.get(other.pid) ?? []) waiting.add(next);
    waiting.delete(session); // in a deadlock
    order.push({ session, depth, waiting: [...waiting] });
    for (const other of behind.get(session.pid) ?? []) visit(other, depth + 1);
  }
  for (const session of sessions) if (!session.blocked_by.some(pid => byPid.has(pid))) visit(session, 0);
  for (const session of sessions) visit(session, 0);
  return order;
}

const originOf = ({ user, database, machine, application }) =>
  [database, user && `user ${user}`, machine && `from ${machine}`, application].filter(Boolean).join(" · ");

// A cancel frees the locks of a statement. Those of an idle transaction are freed only by the end of its session.
function sessionActions(session, hasBoth = true) {
  const { id, pid, state, machine, waits_for } = session, isRunning = state === "active";
  if ((!machine && !id.includes("@")) || waits_for === "IPC: SyncRep") return []; // the port would refuse
  const offer = (label, path, title, text) => action(label, `postgresql/${path}`, () => ({ id }), {
    title, text, isDestructive: true, inputs: () => [note(originOf(session)), make("pre", {}, session.statement)],
  });
  return [isRunning && offer("Cancel", "cancel", `Cancel the statement of process ${pid}?`,
    "Its application gets an error, and its transaction fails. If this statement has ended meanwhile, nothing happens."),
  (hasBoth || !isRunning) && offer("End session", "end-session", `End the session of process ${pid}?`,
    "Its connection is closed, and its open transaction is rolled back. If it has begun another transaction meanwhile, nothing happens.")];
}

function sessionRow({ session, depth, waiting }) {
  const { pid, state, blocked_by, waits_for, state_s } = session;
  const who = make("div", { className: depth ? "behind-other" : "" }, make("b", {}, String(pid)), note(originOf(session)));
  return [withStyle(who, { marginLeft: `${14 * Math.min(depth, 4)}px` }), [
    waiting.length > 0 && pill(`blocks ${count(waiting.length)}`, depth ? "warning" : "error"),
    blocked_by.length > 0 ? pill(`waits for ${blocked_by.map(other => other || "a prepared transaction").join(", ")}`, "warning") : make("div", {}, state),
    note([state_s !== null && `for ${span(state_s)}`, waits_for === "IPC: SyncRep" ? "its commit waits for a standby" : waits_for].filter(Boolean).join(" · ")),
  ], session.transaction_s !== null && span(session.transaction_s), session.statement && statementText(session.statement), line(...sessionActions(session, waiting.length > 0 && !depth))];
}

function sessionsCard(found, order) {
  if (found.error) return card("Sessions", warning(found.error.message));
  const isIdle = ({ session, waiting }) => session.state === "idle" && !waiting.length, idle = order.filter(isIdle);
  const heads = ["Process", "State", "In transaction", "Statement", ""], machines = new Map();
  for (const { session } of idle) machines.set(session.machine, (machines.get(session.machine) ?? 0) + 1);
  const summary = `Idle: ${[...machines].map(([machine, number]) => `${count(number)} from ${machine || "an unknown machine"}`).join(", ")}.`;
  const total = found.session_count > order.length ? `the first ${count(order.length)} of ${count(found.session_count)}` : count(found.session_count);
  return withId("sessions", card(titled("Sessions", `${total}; first those that block others`),
    briefGrid("busy", heads, order.filter(one => !isIdle(one)).map(sessionRow), "No session has a statement or a transaction in progress."),
    idle.length > 0 && foldable("idle", "Show the idle sessions", isWhole => isWhole ? grid(heads, idle.map(sessionRow)) : note(summary)),
    [...new Set(found.on_standbys.map(session => session.node))].flatMap(node => [make("h2", {}, `On the standby of node ${node}`),
      briefGrid(`standby ${node}`, heads, blockingOrder(found.on_standbys.filter(session => session.node === node)).map(sessionRow))]),
    found.notes.map(text => note(text))));
}

// -- statements and tables --------

function statementsCard(found) {
  if (found.error) return card("Costliest statements", warning(found.error.message));
  const rows = found.statements.map(({ text, database, user, total_ms, call_count, row_count, page_count }) => [
    statementText(text), [database, note(user && `user ${user}`)], [percent(total_ms / (found.total_ms || 1)), meter(total_ms / (found.total_ms || 1))],
    span(total_ms / 1000), count(call_count), span(total_ms / 1000 / call_count), count(row_count / call_count), count(Math.round(page_count / call_count)),
  ]);
  return withId("statements", card(titled("Costliest statements", "of the last hour, on the primary"), found.notes.map(text => warning(text, "")),
    (rows.length > 0 || !found.notes.length) && briefGrid("statements", ["Statement", "Database", "Share of time", "Total", "Calls", "Mean", "Rows/call", "Pages/call"], rows,
      "No statement has been counted yet. New ones appear within 10 s.")));
}

function tableCards(found, database) {
  if (found.error) return [card("Tables", warning(found.error.message))];
  const name = one => [make("b", {}, one.name), found.databases.length > 1 && element("small", "", ` ${one.database}`)];
  const deadShare = table => table.dead_row_count / (table.dead_row_count + table.row_count);
  const choice = make("select", { ariaLabel: "Database", onchange: event => { location.hash = urlOf("postgresql", { database: event.target.value }); } },
    new Option("the busiest databases", ""), [...found.databases, ...found.other_databases].sort().map(one => new Option(one, one, false, one === database)));
  return [make("div", { className: "line choice" }, make("h2", {}, "Tables of"), choice, !database && element("small", "", found.databases.join(", "))),
    ...found.notes.map(text => warning(text)), make("div", { className: "pair", id: "tables" },
      card(titled("Largest tables", "as of their last vacuum or analysis"), briefGrid("largest", ["Table", "Size", "Of that, indexes", "Rows"], found.largest.map(table => [
        name(table), [size(table.size_bytes), meter(table.size_bytes / (found.largest[0].size_bytes || 1))], size(table.index_bytes), count(table.row_count),
      ]), "There are no tables.")),
      card(titled("Sequential scans", "many long ones point to a missing index"), briefGrid("scanned", ["Table", "Scans", "Rows/scan"], found.most_scanned.map(table => [
        name(table), count(table.scan_count), count(Math.round(table.scanned_row_count / table.scan_count)),
      ]), "No large table was scanned.")),
      card(titled("Dead rows", "which a vacuum has not removed yet"), briefGrid("dead", ["Table", "Dead rows", "Share", "Vacuumed"], found.most_dead.map(table => [
        name(table), count(table.dead_row_count), [percent(deadShare(table)), meter(deadShare(table))],
        table.vacuumed_s_ago === null ? "–" : `${span(table.vacuumed_s_ago || 1)} ago`,
      ]), "No table has dead rows."), Object.entries(found.standby_xmin_age).map(([node, age]) =>
        note(`The dead rows of the last ${plural(age, "transaction")} are kept for the reports on node ${node}.`))),
      card(titled("Unused indexes", "a weekly job may still need one"), briefGrid("unused", ["Index", "Size", "Unused for at least"], found.unused_indexes.map(index => [
        [...name(index), note(`on ${index.table}`)], size(index.size_bytes), span(index.unused_s || 1),
      ]), "Each index is used, or enforces a constraint.")))];
}

// -- the view --------

function blockerFinding({ session, waiting }) {
  const longest_s = Math.max(...waiting.map(other => other.state_s ?? 0)), isIdle = session.state.startsWith("idle");
  return make("div", { className: "finding error" },
    make("b", {}, `Process ${session.pid} blocks ${plural(waiting.length, "session")}, for up to ${span(longest_s)}`),
    note(originOf(session) || session.state), note(isIdle ? `It has done nothing for ${span(session.state_s)}, but still has its locks. Its last statement:` : "It runs:"),
    statementText(session.statement), line(...sessionActions(session)));
}

function indexFinding({ table, statement, columns, suggestion }) {
  return make("div", { className: "finding warning" }, make("b", {}, `An index seems to be missing on ${table.name} (${columns.join(", ")})`),
    note(`The table has ${count(table.row_count)} rows. This statement reads ${count(Math.round(statement.recent_pages_per_call))} pages in each call, `
      + `and its ${plural(statement.call_count, "call")} took ${span(statement.total_ms / 1000)} in the last hour:`), statementText(statement.text),
    note(`Add the index in a migration, or run this in the database ${table.database}. It does not block writes:`), make("code", { className: "remedy" }, suggestion));
}

function findingsCard(order, tables, isCalm) {
  // A session that only passes the wait on is not the cause. The next one may have its lock within a moment.
  const blockers = order.filter(({ depth, waiting }) => !depth && waiting.some(other => other.state_s >= 1));
  const findings = [...blockers.slice(0, FINDING_COUNT_MAX).map(blockerFinding), ...(tables.missing_indexes ?? []).map(indexFinding)];
  const draw = isWhole => make("div", { className: "pair" }, isWhole ? findings : findings.slice(0, 4));
  if (!findings.length) return isCalm && withId("findings", warning("Nothing stands out: no session has waited a second for a lock, and no index seems to be missing.", "healthy"));
  return withId("findings", card("Findings", findings.length > 4 ? foldable("findings", `Show ${findings.length - 4} more`, draw) : draw(true)));
}

async function postgresqlView({ database }, get) {
  const attempt = (path, fields = {}) => get(`postgresql/${path}`, fields).catch(error => error.status === 401 ? Promise.reject(error) : { error });
  if (database) {
    const tables = await attempt("tables", { database });
    isFollowed = true;
    return [`Database ${database}`, line(link("Back to all of PostgreSQL", "postgresql")), findingsCard([], tables, false), ...tableCards(tables, database)].filter(Boolean);
  }
  const [history, sessions, statements, tables] = await Promise.all(["history", "sessions", "statements", "tables"].map(path => attempt(path)));
  if (history.error && history.error.status !== 403) throw history.error;
  isFollowed = true;
  needsOtherLogin = sessions.error?.status === 403;
  if (needsOtherLogin) return ["PostgreSQL", warning(ADMINISTRATORS_ONLY, ""), !history.error && plotsCard(history)].filter(Boolean);
  const order = blockingOrder(sessions.sessions ?? []), isWaiting = ({ blocked_by, state_s }) => blocked_by.length > 0 && state_s >= 1;
  const isCalm = !sessions.error && !sessions.sessions.some(isWaiting) && tables.notes?.length === 0 && statements.statements?.length > 0;
  const failure = sessions.error ?? tables.error;
  return ["PostgreSQL", failure && warning(`The findings are incomplete now: ${failure.message}`), findingsCard(order, tables, isCalm), plotsCard(history), sessionsCard(sessions, order), statementsCard(statements),
    ...tableCards(tables)].filter(Boolean);
}
