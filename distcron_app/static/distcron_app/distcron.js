// Auto-refresh, menus and keyboard shortcuts. Every page also works without JavaScript.

const TIMEOUT_MS = 10000;
const TOOLTIP_MS = 5000;
const MAX_LINES = 2000;
const REGION_BREAK = "<!--dc-break-->";
const STATES = ["stale", "held", "paused", "live", "done"]; // worst first

const byId = (id) => document.getElementById(id);
const label = byId("dc-live");
const log = byId("dc-log");
let isPaused = false;

// --- Auto-refresh ---
//
// A region polls data-dc-poll every data-dc-seconds and gets a 304 while nothing has changed.
// Polling stops in hidden tabs and while the region is in use (focus, selected text, open details,
// checked rows).

function isInUse(element) {
  const selection = document.getSelection();
  if (!selection.isCollapsed && selection.containsNode(element, true)) return true;
  if (element === log) return !isAtEnd();
  if (element.contains(document.activeElement)) return true;
  return element.querySelector("details[open], :checked") !== null;
}

// A tapped time takes the focus to show its tooltip. Blur it later, so that polling resumes.
document.addEventListener("focusin", ({ target }) => {
  if (target.matches("time")) setTimeout(() => target.blur(), TOOLTIP_MS);
});

class Region {
  failures = 0;

  constructor(element) {
    this.element = element;
    this.data = element.dataset;
    // On the run page, the main region continues below the output.
    this.parts = [element, element !== log && byId("dc-region-rest")].filter(Boolean);
    // A page rendered during a database outage starts out stale.
    this.setAge(this.data.dcAge ?? 0);
  }

  setAge(age) {
    this.freshAt = performance.now() - age * 1000;
    this.schedulePoll(age > 0);
  }

  schedulePoll(hasFailed) {
    this.failures = hasFailed ? this.failures + 1 : 0;
    const backoff = Math.min(2 ** this.failures, 6);
    this.dueAt = performance.now() + this.data.dcSeconds * 1000 * backoff;
  }

  get isHeld() {
    return this.parts.some(isInUse);
  }

  get state() {
    if (!Number(this.data.dcSeconds)) return "done";
    if (isPaused) return "paused";
    if (this.isHeld) return "held";
    return this.failures ? "stale" : "live";
  }

  async pollIfDue() {
    if (performance.now() < this.dueAt || !["live", "stale"].includes(this.state)) return;
    this.dueAt = Infinity;
    try {
      this.setAge(await this.refresh());
    } catch {
      this.schedulePoll(true);
    }
  }

  // Returns the age of the response's data in seconds.
  async refresh() {
    const response = await fetch(this.data.dcPoll, {
      headers: { "If-None-Match": this.data.dcEtag },
      redirect: "error", // an expired session must not put the login page in the region
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    // During a database outage the server sends its last known data.
    const age = Number(response.headers.get("X-Distcron-Age"));
    if (!age && !response.ok && response.status !== 304) throw new Error(response.status);
    this.data.dcSeconds = response.headers.get("X-Distcron-Poll");
    const html = await response.text();
    // The user may have started interacting during the request.
    if (response.status === 304 || isPaused || this.isHeld) return age;
    this.data.dcEtag = response.headers.get("ETag") ?? "";
    if (this.element === log) appendOutput(html);
    else html.split(REGION_BREAK).forEach((part, index) => (this.parts[index].innerHTML = part));
    // Lets overview.js redraw its charts.
    this.element.dispatchEvent(new Event("dc:replaced", { bubbles: true }));
    return age;
  }
}

const regions = [...document.querySelectorAll("[data-dc-poll]")].map((each) => new Region(each));

function updateStatus() {
  const [worst] = STATES.flatMap((state) => regions.filter((region) => region.state === state));
  if (!label || !worst) return;
  const { state, freshAt } = worst;
  const age = Math.round((performance.now() - freshAt) / 1000);
  label.textContent = label.dataset[state].replace("%s", age);
  label.title = label.dataset[`${state}Title`];
  label.className = `dc-live dc-live--${state}`;
  label.hidden = false;
}

label?.addEventListener("click", () => {
  isPaused = !isPaused;
  updateStatus();
});

// --- Run output: append new lines and drop the oldest, unless the user has scrolled up ---

const isAtEnd = () => log.scrollHeight - log.clientHeight - log.scrollTop < 8;
const scrollToEnd = () => (log.scrollTop = log.scrollHeight);

function appendOutput(html) {
  const shown = log.firstElementChild;
  const part = new DOMParser().parseFromString(html, "text/html").body.firstElementChild;
  const { dcSince, dcNext, dcSummary } = part.dataset;
  const kept = [...shown.children].filter((line) => +line.dataset.dcLine < dcSince);
  const lines = [...kept, ...part.children];
  shown.replaceChildren(...lines.slice(-MAX_LINES));
  log.dataset.dcPoll = dcNext;
  byId("dc-log-summary").textContent = dcSummary;
  if (lines.length > MAX_LINES) {
    const earlier = byId("dc-log-earlier");
    earlier.search = earlier.search.replace(/\d*$/, shown.firstElementChild.dataset.dcLine);
    earlier.parentElement.hidden = false;
  }
  scrollToEnd();
}

if (log) {
  const button = byId("dc-log-follow");
  scrollToEnd();
  log.addEventListener("scroll", () => button?.toggleAttribute("hidden", isAtEnd()));
  button?.addEventListener("click", scrollToEnd);
}

// --- Server clock and browser time zone ---

const clock = document.querySelector("[data-dc-clock]");
const clockOffset = clock?.dataset.dcClock - performance.now();

function tick() {
  if (document.hidden) return;
  if (clock) clock.textContent = new Date(clockOffset + performance.now()).toISOString().slice(11, 19);
  for (const region of regions) region.pollIfDue();
  updateStatus();
}

tick();
setInterval(tick, 500);

const browserZone = document.querySelector("[data-dc-browser-zone]");
if (browserZone) {
  browserZone.value = Intl.DateTimeFormat().resolvedOptions().timeZone;
  browserZone.textContent += ` (${browserZone.value})`;
  browserZone.hidden = false;
}

// --- Menus close on an outside click or Escape ---

const MENU = ":is(.dc-menu, .dc-row-menu)[open]";

document.addEventListener("click", ({ target }) => {
  for (const menu of document.querySelectorAll(MENU)) menu.open = menu.contains(target);
});

function closeMenu() {
  const summary = document.querySelector(`${MENU} summary`);
  summary?.focus();
  summary?.click();
}

// --- Keyboard shortcuts ---
//
// Elements declare their shortcut, as in data-dc-key="g o". Shortcuts are off while typing.

const TYPING = "input:not([type=checkbox], [type=radio]), textarea, select, dialog[open]";
const KEYS = {
  "?": () => byId("dc-shortcuts").showModal(),
  j: () => moveFocus(1),
  k: () => moveFocus(-1),
  x: () => document.activeElement.closest("tr")?.querySelector("[type=checkbox]")?.click(),
};
let keyPrefix = "";

function moveFocus(step) {
  const rows = [...document.querySelectorAll(".dc-main tbody tr:has(a)")];
  const at = rows.findIndex((row) => row.contains(document.activeElement));
  const next = at < 0 && step < 0 ? rows.length - 1 : at + step;
  rows[next]?.querySelector("a").focus();
}

function activate(target) {
  if (target.matches("input")) target.focus();
  else target.click();
}

document.addEventListener("keydown", (event) => {
  if (event.key === "Escape") closeMenu();
  if (!byId("dc-shortcuts") || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key.length > 1 || event.target.closest(TYPING)) return;
  const key = keyPrefix + event.key;
  keyPrefix = key === "g" ? "g " : "";
  // The last match, so that a filter on the page takes precedence over the header search box.
  const target = [...document.querySelectorAll(`[data-dc-key="${CSS.escape(key)}"]`)].at(-1);
  if (!target && !KEYS[key]) return;
  event.preventDefault();
  if (target) activate(target);
  else KEYS[key]();
});
