
/* -- the keys, locks and jobs of a service: this node's view, asked for every two seconds. It follows script.js. */

const shown = { cursors: [], next: null, asked: 0, drawn: "" };

/* Control characters, unusual spaces, and characters that turn the direction of text are shown by their numbers. */
const visible = (text) => String(text).replace(/(?! )[\p{C}\p{Z}]/gu, (one) => `\\u{${one.codePointAt(0).toString(16)}}`);
const moment = (seconds) => new Date(seconds * 1000).toLocaleString("sv");
const whose = (one) => `${one.who || "unknown"}, token ${one.token}`;

function span(seconds) {
  if (seconds === null) return "–";
  const [unit, length] = [["d", 86400], ["h", 3600], ["min", 60]].find((one) => seconds >= 2 * one[1]) || ["s", 1];
  return `${(seconds / length).toFixed(1)} ${unit}`;
}

function failure(turn) {
  const text = turn.outcome === "lost" ? "lost without a word" : turn.error ?? "the text needs an administrator’s token";
  return `turn ${turn.number}, ${moment(turn.began)}: ${text}`;
}

const COLUMNS = {
  keys: {
    Key: (key) => key.name,
    Revision: (key) => key.revision,
    Bytes: (key) => number.format(key.size),
    "Time left": (key) => span(key.seconds_left),
    Value: (key) => "value" in key ? JSON.stringify(key.value).replace(/^(.{500}).+/su, "$1…") : "–",
  },
  locks: {
    Lock: (lock) => lock.name,
    Holder: (lock) => whose(lock.holder),
    "Time left": (lock) => span(lock.holder.seconds_left),
    Waiting: (lock) => lock.waiting ? `${lock.waiting}: ${lock.waiters.map(whose).join("; ")}` : "–",
  },
  jobs: {
    Job: (job) => job.name,
    "Last turn": (job) => job.last ? `${job.turns}, ${job.last.outcome}` : job.turns,
    Began: (job) => job.last ? moment(job.last.began) : "–",
    By: (job) => job.last ? whose(job.last) : "–",
    Due: (job) => job.due_in ? `in ${span(job.due_in)}` : "now",
    "Last error": (job) => job.last_failure ? failure(job.last_failure) : "–",
  },
};

const element = (tag, text) => Object.assign(document.createElement(tag), { textContent: visible(text) });

/* The first column has a name. Its background shows spaces at either end. */
function cell(label, text, isName) {
  const made = document.createElement("td");
  made.dataset.label = label;
  made.append(element(isName || label === "Value" ? "code" : "span", text));
  return made;
}

/* In a value, 1.0 stays different from 1. */
function withExactValues(text) {
  const page = fromJson(text);
  const exact = JSON.parse(text, (_, value, context) => typeof value === "number" && context ? JSON.rawJSON(context.source) : value);
  if (JSON.rawJSON) page.items.forEach((item, at) => { if ("value" in item) item.value = exact.items[at].value; });
  return page;
}

function drawData(what, items) {
  const texts = items.map((item) => Object.values(COLUMNS[what]).map((read) => read(item)));
  if (shown.drawn === (shown.drawn = JSON.stringify([what, texts]))) return; /* a selection stays */
  const labels = Object.keys(COLUMNS[what]);
  $("data-head").replaceChildren(...labels.map((name) => Object.assign(element("th", name), { scope: "col" })));
  $("data-rows").replaceChildren(...texts.map((cells) => {
    const row = document.createElement("tr");
    row.append(...cells.map((text, at) => cell(labels[at], text, at === 0)));
    return row;
  }));
}

async function lookAtData() {
  const what = $("data-what").value, asked = ++shown.asked;
  const query = new URLSearchParams({ stale: true, limit: 25, prefix: $("data-prefix").value,
    after: shown.cursors.at(-1) || "", values: what === "keys" && $("data-values").checked });
  let page = { items: [], next: null }, said;
  try {
    page = await ask("GET", `/-/${what}?${query}`, undefined, withExactValues);
    said = `${page.items.length ? "" : `No ${what}. `}As node ${page.node} has it at index ${number.format(page.applied)}; it may be behind.`;
    if (page.level === 1 && what !== "keys") said += " Lock holders and job results are known from protocol version 2 on.";
  } catch (error) {
    said = error.status ? error.message : "This node does not answer.";
  }
  if (asked !== shown.asked) return;
  shown.next = page.next;
  $("data-next").disabled = page.next === null;
  $("data-back").disabled = !shown.cursors.length;
  $("data-values-label").hidden = what !== "keys";
  say("data-said", said);
  drawData(what, page.items);
}

function turnTo(cursors) {
  shown.cursors = cursors;
  $("data-next").disabled = true;
  lookAtData();
}

async function keepLookingAtData() {
  if (!document.hidden) await lookAtData();
  setTimeout(keepLookingAtData, 2000);
}

$("data-form").addEventListener("submit", (event) => event.preventDefault());
$("data-form").addEventListener("input", () => turnTo([]));
$("data-next").addEventListener("click", () => turnTo([...shown.cursors, shown.next]));
$("data-back").addEventListener("click", () => turnTo(shown.cursors.slice(0, -1)));
keepLookingAtData();
