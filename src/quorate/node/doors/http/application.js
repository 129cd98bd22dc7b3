// The views of runs, jobs and SQL. The part of the URL after # names the view. Data reaches the page only as text nodes.
"use strict";
const STATUSES = ["running", "paused", "failed", "cancelled", "succeeded"];
const STATES = { failed: "Dead letters", ready: "Ready", running: "Running", delayed: "Delayed", blocked: "Blocked" };
const FOLLOWED_EVENT_COUNT_MAX = 2000; // longer histories are read again only on request
let loading = null, shownText = "", isFollowed = false;

const make = (tag, properties, ...children) => Object.assign(element(tag, "", ...children.flat().filter(Boolean)), properties);
const queryOf = fields => String(new URLSearchParams(Object.entries(fields).filter(([, value]) => (value ?? "") !== "")));
const urlOf = (view, fields = {}) => `#/${view}?${queryOf(fields)}`.replace(/\?$/, "");
const link = (text, view, fields) => make("a", { href: urlOf(view, fields) }, text);
const runLink = ({ workflow, id }, text = id) => link(text, "run", { workflow, id });
const button = (text, onclick, className = "plain") => make("button", { type: "button", onclick, className }, text);
const note = (...text) => make("p", {}, ...text);
const warning = (text, tone = "warning") => element("div", `alert ${tone}`, text);
const card = (title, ...children) => make("section", {}, make("h2", {}, title), ...children);
const line = (...children) => make("div", { className: "line" }, ...children);
const field = (label, input) => make("label", {}, element("small", "", label), input);
const entry = (name, value, properties = {}) => make("input", { name, value: value ?? "", autocomplete: "off", ...properties });
const tick = (name, text, checked) => make("label", { className: "tick" }, make("input", { type: "checkbox", name, checked }), text);
const moment = s => s ? new Date(1000 * s).toLocaleString("sv") : "–";
const payload = shown => shown && make("div", {}, make("pre", { tabIndex: shown.text.length > 300 ? 0 : -1 }, shown.text), shown.note && note(shown.note));
const facts = pairs => make("dl", {}, pairs.filter(pair => pair[1]).map(([name, value]) => make("div", {}, make("dt", {}, name), make("dd", {}, value))));
const tally = (number, view, fields) => number ? link(count(number), view, fields) : "0";
const refresher = () => button("Refresh", () => render());
const isSelecting = place => place.querySelector("select:focus") || (!getSelection().isCollapsed && place.contains(getSelection().anchorNode));

function took({ started_at, ended_at }) {
  if (!started_at || !ended_at) return "";
  const s = Math.max(0, ended_at - started_at);
  return s < 1 ? `${Math.round(1000 * s)}\u00a0ms` : s < 172800 ? scaled(s, 60, ["s", "min", "h"]) : `${count(s / 86400)}\u00a0d`;
}

function grid(heads, rows, whenEmpty) {
  const row = cells => make("tr", {}, cells.map((cell, at) => {
    const made = make("td", {}, cell);
    made.dataset.head = heads[at];
    return made;
  }));
  return rows.length ? make("table", {}, make("tr", { className: "heads" }, heads.map(head => make("th", {}, head))), rows.map(row)) : note(whenEmpty);
}

const previousPages = new Map(); // a cursor only leads forward
function pager(view, fields, next, key = "after", nextText = "Next page") {
  const at = cursor => ({ ...fields, [key]: cursor }), previous = previousPages.get(urlOf(view, at(fields[key])));
  if (next) previousPages.set(urlOf(view, at(next)), at(fields[key]));
  return line(fields[key] && link("First page", view, at(null)), previous?.[key] && link("Previous page", view, previous), next && link(nextText, view, at(next)));
}

function search(view, convert, ...children) {
  return make("form", { className: "line", onsubmit(event) {
    event.preventDefault();
    const url = urlOf(view, convert(Object.fromEntries(new FormData(event.target))));
    if (url === location.hash) render(); else location.hash = url;
  } }, ...children);
}

async function ask(path, options) {
  const response = await fetch(`app/${path}`, { ...options, headers: { ...headers, "Quorate-Console": "1" } }).catch(() => {
    throw new Error(`The node did not respond.${options.method ? " The action may have happened." : ""}`);
  });
  if (!response.ok) throw Object.assign(new Error((await response.text()).trim()), { status: response.status });
  return response.json();
}

// Returns a button that opens a dialog. `fields` takes the inputs of the dialog, and returns the parameters.
function action(label, path, fields, { title, text, inputs = () => [], isDestructive = false, then = null }) {
  return button(label, () => {
    const dialog = byId("confirm"), problem = make("p", { className: "problem", role: "alert" });
    const submit = make("button", { className: isDestructive ? "danger" : "" }, label), back = button("Back", () => dialog.close());
    const form = make("form", { async onsubmit(event) {
      event.preventDefault();
      submit.disabled = true;
      try {
        const outcome = await ask(path, { method: "POST", body: JSON.stringify(fields(form.elements)) });
        dialog.close();
        if (then) history.pushState(null, "", then);
        byId("outcome").replaceChildren(warning(outcome, "healthy"));
        await render({ isNew: true });
      } catch (error) {
        problem.textContent = error.message;
        submit.disabled = false;
      }
    } }, make("h2", { id: "question" }, title), note(text), inputs(), problem, line(back, submit));
    dialog.replaceChildren(form);
    dialog.showModal();
    if (isDestructive) back.focus();
  });
}

// -- runs --------

async function runsView(fields, get) {
  const { workflows_after, ...filters } = fields;
  const [known, page] = await Promise.all([get("workflows", { after: workflows_after }), get("runs", filters).catch(error => ({ error }))]);
  const local = time => time && moment(Date.parse(time) / 1000).replace(" ", "T"), utc = time => time && new Date(time).toISOString();
  const status = make("select", { name: "status" }, new Option("any", ""), STATUSES.map(one => new Option(one, one, false, one === fields.status)));
  const workflow = entry("workflow", fields.workflow, { placeholder: "all" });
  workflow.setAttribute("list", "names");
  const found = page.error ? warning(page.error.message + (page.error.status === 403 && !fields.workflow ? ". Choose one of your workflows." : ""), "error")
    : [fields.id && fields.workflow && page.runs.some(run => run.workflow !== fields.workflow) && note(`${fields.workflow} has no run with this id, but another workflow has.`),
    grid(["Run", "Workflow", "Status", "Started", "Took", "Reason"], page.runs.map(run => [
      runLink(run), run.workflow, pill(run.status), moment(run.started_at), took(run), run.error.replace(/^(.{160}).{2,}/s, "$1…"),
    ]), fields.id ? "No workflow that you may read has a run with this id." : "No runs match.")];
  return ["Runs", card("Workflows",
    grid(["Name", ...STATUSES.map(one => one[0].toUpperCase() + one.slice(1)), "Workers"], known.workflows.map(({ name, runs, workers }) => [
      link(name, "runs", { workflow: name }), ...STATUSES.map(status => tally(runs[status], "runs", { workflow: name, status })),
      workers || !runs.running ? count(workers) : pill("none", "warning"),
    ]), "There is no workflow that you may read."), pager("runs", fields, known.next, "workflows_after")),
  card(["Runs", element("small", "", "newest first")],
    search("runs", form => form.id.trim() ? { workflow: form.workflow, id: form.id.trim() } : { ...form, id: null, since: utc(form.since), until: utc(form.until) },
      field("Id", entry("id", fields.id)), field("Workflow", workflow), field("Status", status),
      field("Attribute", entry("attribute", fields.attribute, { placeholder: "name=value" })),
      field("Started from", entry("since", local(fields.since), { type: "datetime-local", step: 1 })),
      field("Started before", entry("until", local(fields.until), { type: "datetime-local", step: 1 })),
      make("datalist", { id: "names" }, known.workflows.map(one => new Option(one.name))), make("button", {}, "Find")),
    found, pager("runs", fields, page.next))];
}

function restartAction({ workflow, id, error }, item) {
  return action(item ? "Restart here" : "Restart", "run/restart", form => ({ workflow, id, step: item?.path, keep_signals: form.keep.checked }), {
    title: item ? `Restart ${id} from step ${item.path}, ${item.name}?` : `Restart ${id}?`, isDestructive: true, then: urlOf("run", { workflow, id }),
    text: `${item ? "This step and all later ones run again" : "The steps run again that have not succeeded, were undone or get other arguments; a run that has succeeded begins again"}. `
      + "The later part of the time line is deleted. Nothing is undone, so effects such as payments can happen twice.",
    inputs: () => [tick("keep", "Deliver the later signals again", !error.startsWith("BadPayload: the signal"))],
  });
}

// What `skip` means, by the error with which the run has paused.
const SKIPS = {
  UndoFailed: "Skip the undo step that failed: a person has done its work",
  OtherArguments: "Use the recorded results, although their calls had other arguments",
  LostCommit: "Continue without the rows that PostgreSQL has lost",
};
const VALUE_CHECKS = { bool: value => typeof value === "boolean", int: Number.isInteger, float: Number.isFinite, str: value => typeof value === "string" };

// A value of another type would fail the run.
function signalValue(form, waits) {
  const type = waits.findLast(item => item.name === form.signal.value)?.value_type;
  if (Object.hasOwn(VALUE_CHECKS, type) && !VALUE_CHECKS[type](JSON.parse(form.value.value))) throw new Error(`The run waits for a value of the type ${type}.`);
  return form.value.value;
}

function runActions(run) {
  const { workflow, id } = run, isPaused = run.status === "paused", isLive = isPaused || run.status === "running";
  const waits = run.items.filter(item => item.kind === "signal" && item.status === "started"), awaited = waits.at(-1);
  const type = awaited?.value_type, skip = SKIPS[run.error.split(":")[0]];
  const newKey = () => crypto.getRandomValues(new Uint32Array(4)).join("-"); // a repetition after a lost response is ignored
  return line(
    isPaused && action("Resume", "run/resume", form => ({ workflow, id, skip: Boolean(form.skip?.checked) }), {
      title: `Resume ${id}?`, text: "Remove the cause first, or the run pauses again.",
      inputs: () => [skip && tick("skip", skip, false)],
    }),
    isLive && action("Send signal", "run/signal", form => ({ workflow, id, name: form.signal.value, value: signalValue(form, waits), key: form.key.value }), {
      title: `Send a signal to ${id}`, text: "The run keeps the signal until it asks for it.",
      inputs: () => [field("Name", entry("signal", awaited?.name, { required: true })), entry("key", newKey(), { type: "hidden" }),
        field(`Value as JSON${type ? `, of the type ${type}` : ""}`, make("textarea", { name: "value", value: !type || type === "bool" ? "true" : "", rows: 3, required: true }))],
    }),
    run.status !== "running" && restartAction(run),
    isLive && action("Cancel run", "run/cancel", form => ({ workflow, id, undo: form.undo?.checked ?? true }), {
      title: `Cancel ${id}?`, text: "The run stops, and its children are cancelled and its steps undone.", isDestructive: true,
      inputs: () => [isPaused && tick("undo", "Undo its steps. Without this, the run ends at once, and no code runs", true)],
    }), refresher());
}

function timelineRow(run, item) {
  const hasEnded = Boolean(run.ended_at), open = hasEnded ? "unfinished" : ["step", "undo", "child", "branch", "update"].includes(item.kind) ? "running" : "waiting";
  const state = !item.path ? item.status : { started: open, retried: open, delayed: hasEnded ? open : "retrying" }[item.status] ?? item.status;
  const attempts = item.attempts.length > 1 || item.status === "delayed" ? item.attempts : [];
  const name = item.path ? [item.child ? runLink(item.child, item.name) : make("b", {}, item.name || item.kind), element("small", "", ` ${item.kind} ${item.path}`)]
    : [element("small", "", "the run"), item.name && item.name !== run.workflow && ` ${item.status === "restarted" ? "from step " : ""}${item.name}`];
  return [name, pill(state), moment(item.started_at), took(item), [
    attempts[0]?.number > 1 && note(`${count(attempts[0].number - 1)} earlier attempts are not shown.`),
    ...attempts.map(one => make("div", {}, element("small", "", `Attempt ${one.number} · ${moment(one.started_at)} ${took(one) && `· ${took(one)}`} `),
      element("span", "problem", one.error))),
    !attempts.length && item.error && element("div", "problem", item.error),
    ...item.attempts.filter(one => one.traceback).map(one => make("details", { open: item.status === "failed" },
      make("summary", {}, `Traceback of attempt ${one.number}`), payload({ text: one.traceback }))),
    item.due_at && !hasEnded && note(`${item.status === "delayed" ? "Next attempt at about" : "Until"} ${moment(item.due_at)}`), payload(item.value),
  ], item.path && item.kind !== "undo" && run.status !== "running" && restartAction(run, item)];
}

async function runView(fields, get) {
  const run = await get("run", fields), { workflow, id } = run, { problems } = fields;
  const to = (text, more) => link(text, "run", { workflow, id, ...more });
  const pages = () => line(run.start > 0 && to("First", { start: 0, problems }), run.start > 0 && !problems && to("Earlier", { before: run.start }),
    run.next && to("Later", { start: run.next, problems }), run.next && !problems && to("Latest"));
  isFollowed = !run.ended_at && run.event_count <= FOLLOWED_EVENT_COUNT_MAX;
  return [`Run ${id}`, card([`Run ${id} `, pill(run.status)],
    run.error && warning(run.error, run.status === "paused" ? "warning" : "error"),
    run.status === "running" && !run.workers && warning("No worker runs this workflow, so the run cannot continue."),
    run.workers > 0 && run.reason && warning(`The run waits: ${run.reason}.`),
    facts([["Workflow", link(workflow, "runs", { workflow })], ["Started", moment(run.started_at)], ["Ended", run.ended_at && moment(run.ended_at)],
      ["Took", took(run)], ["Parent", run.parent && runLink(run.parent, `${run.parent.workflow} ${run.parent.id}`)],
      ["Version", run.version > 1 && run.version], ...Object.entries(run.attributes), ["Restarts", run.restart_count], ["Inputs that wait for a worker", run.unread_count]]), runActions(run)),
  make("div", { className: "pair" }, card("Input", payload(run.input)), run.result && card("Result", payload(run.result))),
  ...run.output.length ? [card(["Output", element("small", "", "the latest values")], grid(["Step", "Value"], run.output.map(one => [
    [make("b", {}, one.step), element("small", "", ` ${one.path}`)], one.value ? payload(one.value) : note(`Attempt ${one.attempt} begins again.`),
  ])))] : [],
  card(["Time line", element("small", "", problems ? "errors and unfinished steps" : "oldest first")],
    line(problems ? to("Show all") : to("Show only errors and unfinished steps", { problems: true }), pages()),
    grid(["Step", "Status", "Started", "Took", "Attempts, errors and results", ""], run.items.map(item => timelineRow(run, item)), "Nothing."), pages())];
}

// -- jobs --------

async function queuesView(fields, get) {
  const page = await get("queues", fields);
  return ["Queues", card("Queues", grid(["Name", ...Object.values(STATES), "Done", "Workers"], page.queues.map(({ name, counts, is_paused, next_tick }) => [
    [link(name, "jobs", { queue: name }), is_paused ? pill("paused") : next_tick && note(`Next tick ${moment(next_tick)}`)],
    ...Object.keys(STATES).map(state => tally(counts[state], "jobs", { queue: name, state })),
    next_tick ? "–" : count(counts.done), counts.workers || !counts.ready ? count(counts.workers) : pill("none", "warning"),
  ]), "There is no queue that you may read."), pager("queues", fields, page.next), line(refresher()))];
}

function jobActions(queue, { id, state, attempts }, then) {
  const offer = (label, path, text, isDestructive, more) => action(label, `job/${path}`, () => ({ queue, id, ...more }),
    { title: `${label.split(" ")[0]} job ${id} of ${queue}?`, text, isDestructive, then });
  if (state === "failed") return [offer("Retry", "retry", "It goes to the end of the queue with all its attempts."),
    offer("Delete", "discard", "The dead letter and its payload are deleted. This cannot be undone.", true)];
  // These jobs continue a schedule or a run. Ending a delay helps only if it is the wait for a retry.
  if (/^(schedule|workflow)\./.test(queue)) return [state === "delayed" && attempts > 0 && offer("Run now", "run-now", "Its delay ends now.")];
  if (state === "running") return [offer("Cancel job", "cancel",
    "Its handler is cancelled, its transaction is not applied, and it is not repeated. Its other effects remain.", true, { running: true })];
  return [state === "delayed" && offer("Run now", "run-now", "Its delay ends now."),
    state !== "done" && offer("Cancel job", "cancel", "The job is removed and does not run. This cannot be undone.", true)];
}

async function jobsView(fields, get) {
  const page = await get("jobs", fields), { queue } = fields;
  const tabs = Object.entries(STATES).map(([state, title]) => Object.assign(link(`${title} ${count(page.counts[state])}`, "jobs", { queue, state }),
    { ariaCurrent: state === page.state ? "page" : null }));
  // The job of a schedule is an alarm, which also rings between its ticks.
  const summary = page.next_tick ? `next tick ${page.is_paused ? "after the pause" : moment(page.next_tick)}` : `${count(page.counts.done)} done`;
  const verb = page.is_paused ? "Resume" : "Pause", pause = action(verb, "queue/pause", () => ({ queue, paused: !page.is_paused }), {
    title: `${verb} ${queue}?`, isDestructive: !page.is_paused,
    text: page.is_paused ? "Its jobs start again. A schedule skips the ticks that it has missed." : "No job or tick starts until you resume it. Running ones finish, and new jobs wait.",
  });
  return [`Queue ${queue}`, card([`Queue ${queue} `, ...page.is_paused ? [pill("paused")] : [], element("small", "", `${summary} · workers: ${count(page.counts.workers)}`)],
    search("job", form => ({ queue, id: form.id }), field("Id of a job", entry("id", "", { required: true, pattern: "[0-9]+", inputMode: "numeric" })),
      make("button", {}, "Find"), pause, refresher()), make("nav", { ariaLabel: "States" }, tabs),
    search("jobs", form => ({ queue, state: page.state, q: form.q.trim() }), field("Text in the payload or error", entry("q", fields.q)), make("button", {}, "Search")),
    grid(["Job", "Attempts", "Payload", page.state === "delayed" ? "Due, last error" : "Last error", ""], page.jobs.map(job => [
      link(String(job.id), "job", { queue, id: job.id }), count(job.attempts), payload(job.payload),
      [job.due_at && note(moment(!job.attempts && page.next_tick || job.due_at)), job.error && element("div", "problem", job.error)], line(...jobActions(queue, job)),
    ]), !fields.q ? "No jobs in this state." : page.next ? "No job has matched so far." : "No job in this state matches."),
    pager("jobs", fields, page.next, "after", fields.q ? "Search further" : undefined))];
}

async function jobView(fields, get) {
  const job = await get("job", fields), { queue } = fields;
  isFollowed = !["failed", "done"].includes(job.state);
  return [`Job ${job.id}`, card([`Job ${job.id} `, pill(job.state === "failed" ? "dead letter" : job.state, job.state)], job.error && warning(job.error, "error"),
    facts([["Queue", link(queue, "jobs", { queue })], ["Attempts", job.attempts], ["Priority", job.priority], ["Group", job.group], ["Due", job.due_at && moment(job.due_at)]]),
    line(...jobActions(queue, job, urlOf("jobs", { queue, state: job.state })), refresher())),
  make("div", { className: "pair" }, job.payload && card("Payload", payload(job.payload)), job.result && card("Result", payload(job.result)))];
}

// -- SQL --------

async function sqlView(fields, get) {
  const page = await get("databases", fields), span = ms => took({ started_at: 1, ended_at: 1 + ms / 1000 });
  const pathOf = ({ keyspace, name }) => keyspace ? `${keyspace}/${name}` : name, code = text => text && payload({ text });
  const all = part => page.databases.flatMap(database => database.activity[part].map(one => ({ ...one, database })));
  const open = all("transactions"), blocking = new Set(open.flatMap(one => one.blockers));
  const end = ({ id, client, database: { keyspace, name } }) => action("End", "transaction/end", () => ({ keyspace, name, id }), {
    title: `End transaction ${id}?`, text: `It belongs to ${client}. Its changes are rolled back, and its application gets an error.`, isDestructive: true,
  });
  isFollowed = true;
  return ["SQL", card("Databases", grid(["Name", "Size", "Open transactions", "Waiting"], page.databases.map(one => [
    link(pathOf(one), "sql", { name: pathOf(one) }), scaled(one.size_bytes, 1000, ["B", "kB", "MB", "GB", "TB"]), count(one.activity.open_count),
    one.activity.waiting_count ? pill(count(one.activity.waiting_count), "warning") : "0",
  ]), "There is no database that you may read."), pager("sql", fields, page.next)),
  card(["Open transactions", element("small", "", "first those that others wait for")],
    grid(["Transaction", "Database", "Open for", "State", "Last statement", ""], open.map(one => [
      [make("b", {}, one.id), note(one.client)], pathOf(one.database), span(one.age_ms),
      [blocking.has(one.id) && pill("blocks others", "warning"), make("div", {}, one.state),
        one.blockers.length > 0 && note(`behind ${one.blockers.join(", ")}`), one.holds && note(`holds ${one.holds}`)],
      code(one.statement), one.can_end && end(one),
    ]), "No transaction has locks, or has been open for long.")),
  card(["Slowest statements", element("small", "", "runs of at least 100 ms, with their waits")],
    grid(["Statement", "Database", "Longest", "Total", "Runs"], all("slowest").sort((a, b) => b.longest_ms - a.longest_ms).slice(0, 50).map(one => [
      code(one.statement), pathOf(one.database), span(one.longest_ms), span(one.total_ms), count(one.count),
    ]), "No statement was slow in the last hour."))];
}

// -- the runbook --------

// Of Markdown, it has only paragraphs, blocks of commands, code, emphasis and links. The node has no other page of the manual.
function runbookText(markdown) {
  const inline = (text, at) => {
    const [, label, target] = text.match(/^\[(.+)\]\((.+)\)$/) ?? [];
    if (at % 2 === 0) return text;
    if (!label) return element(text[0] === "`" ? "samp" : "b", "", text.replace(/^[`*]+|[`*]+$/g, ""));
    const name = label.replaceAll("`", "");
    return target[0] === "#" ? link(name, "runbook", { alert: target.slice(1) }) : `${name} (${new URL(target, "file:///docs/operations/").pathname.slice(1)})`;
  };
  return markdown.split(/^```.*\n?/m).flatMap((part, at) => at % 2 ? payload({ text: part.trimEnd() })
    : part.split("\n\n").filter(text => text.trim()).map(text => note(...text.split(/(\[[^\]]+\]\([^)]+\)|`[^`]+`|\*+[^*]+\*+)/).map(inline))));
}

async function runbookView({ alert = "" }) {
  const response = await fetch("runbook.md");
  if (!response.ok) throw new Error((await response.text()).trim());
  const [[, , general], ...sections] = (await response.text()).split(/^## /m).map(section => section.match(/(.*)\n([^]*)/));
  const [, name, steps] = sections.find(section => section[1].toLowerCase() === alert.toLowerCase()) ?? [];
  return ["Runbook", name ? card(name, runbookText(steps)) : card(alert, note("This alert has no section of its own. Its text says what to do.")),
    card("For all alerts", runbookText(general))];
}

// -- navigation --------

const VIEWS = new Map(Object.entries({ runs: [runsView, "runs"], run: [runView, "runs"], queues: [queuesView, "queues"], jobs: [jobsView, "queues"], job: [jobView, "queues"], sql: [sqlView, "sql"],
  postgresql: [postgresqlView, "postgresql"], runbook: [runbookView, ""] }));

function refusalOf({ status, message }, tab) {
  if (status !== 401) return ["This view is not available", message];
  if (tab === "postgresql") return ["Sign in to see what is slow", ADMINISTRATORS_ONLY];
  if (!headers.Authorization) return ["Sign in to see runs, jobs and SQL", message];
  // A wrong password signs out by itself, so this is http_password.
  return ["This password shows only the node", "Runs, jobs and SQL need a user of this cluster. Sign out, and enter user:password, "
    + "such as default: followed by the password of your applications. In a directory of quorate init, that is in the file “password”."];
}

async function render({ isNew = false, isQuiet = false } = {}) {
  const [, name, query] = location.hash.match(/^#\/(\w+)\??(.*)/) ?? [], [view, tab = ""] = VIEWS.get(name) ?? [], place = byId("application");
  loading?.abort();
  byId("node").hidden = Boolean(view);
  place.hidden = !view;
  for (const one of byId("views").children) one.ariaCurrent = one.hash === `#/${tab}` ? "page" : null;
  if (!isQuiet) needsOtherLogin = false;
  showLogin();
  isFollowed = false;
  if (!view) return;
  const { signal } = loading = new AbortController(), replies = [], focusedAtStart = document.activeElement;
  const get = async (path, fields) => { const reply = await ask(`${path}?${queryOf(fields)}`, { signal }); replies.push(reply); return reply; };
  place.ariaBusy = !isQuiet;
  place.inert = isNew; // the buttons of the previous view belong to another run or job
  let passingError = null;
  const [title, ...cards] = await view(Object.fromEntries(new URLSearchParams(query)), get).catch(error => {
    if (isQuiet && !(error.status < 500)) passingError = error;
    if (error.status === 401) needsOtherLogin = tab === "postgresql";
    const [heading, text] = refusalOf(error, tab);
    return [heading, card(heading, warning(text, error.status === 401 ? "" : "error"), line(refresher()))];
  });
  if (signal.aborted) return;
  loading = null;
  place.ariaBusy = place.inert = false;
  showLogin();
  byId("outdated")?.remove();
  if (passingError) { // keep what is shown, and try again
    isFollowed = true;
    byId("outcome").append(Object.assign(warning(`This page may be outdated. ${passingError.message}`), { id: "outdated" }));
    return;
  }
  if (isQuiet && (shownText === JSON.stringify(replies) || byId("confirm").open || isSelecting(place))) return;
  shownText = JSON.stringify(replies);
  const controls = () => [...place.querySelectorAll("a, button, input, select")], focused = document.activeElement;
  const rank = controls().filter(one => one.textContent === focused.textContent).indexOf(focused);
  document.title = `${title} · Quorate`;
  place.replaceChildren(...cards);
  if (isNew) scrollTo(0, 0);
  if (focused !== focusedAtStart && focused !== document.body && focused.isConnected) return; // the user has moved on during the load
  if (isNew || rank >= 0) (!isNew && controls().filter(one => one.textContent === focused.textContent)[rank] || place).focus({ preventScroll: true });
}

function reopen() {
  byId("confirm").close();
  byId("outcome").replaceChildren();
  render({ isNew: true });
}

addEventListener("hashchange", reopen);
addEventListener("login", () => { byId("application").replaceChildren(); reopen(); });
setInterval(() => isFollowed && !loading && !document.hidden && !byId("confirm").open && render({ isQuiet: true }), INTERVAL_MS);
render();
