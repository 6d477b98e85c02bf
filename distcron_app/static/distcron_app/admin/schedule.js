// Live preview, suggested fixes and more times for the schedule form. The server renders the
// fragments. Each feature has a plain input or submit button that works without JavaScript.

const DELAY_MS = 300;
const TIMEOUT_MS = 10000;

const region = document.querySelector("[data-distcron-preview]");
const form = region?.closest("form");
// While this message is shown, the style sheet hides the outdated preview.
const failure = region?.querySelector(".dc-offline");
// The hidden last entry under "Also at", which is the template for new entries.
const blankTime = form?.querySelector(".dc-times > span:last-of-type");
let timer = 0;
let pending = null;

async function refresh() {
  const controller = (pending = new AbortController());
  const body = new URLSearchParams(new FormData(form));
  body.set("_viewer_zone", Intl.DateTimeFormat().resolvedOptions().timeZone);
  region.setAttribute("aria-busy", "true");
  try {
    const response = await fetch(region.dataset.distcronPreview, {
      method: "POST",
      body,
      credentials: "same-origin",
      redirect: "error", // never display the login page as a preview
      signal: AbortSignal.any([controller.signal, AbortSignal.timeout(TIMEOUT_MS)]),
    });
    // A 429 response contains a message to display.
    failure.hidden = response.ok || response.status === 429;
    if (failure.hidden) applyFragments(await response.text());
  } catch {
    if (!controller.signal.aborted) failure.hidden = false;
  } finally {
    if (pending === controller) region.removeAttribute("aria-busy");
  }
}

function scheduleRefresh() {
  // Abort the pending request, whose response would overwrite the newer input.
  pending?.abort();
  clearTimeout(timer);
  timer = setTimeout(refresh, DELAY_MS);
}

function applyFragments(html) {
  const fresh = new DOMParser().parseFromString(html, "text/html");
  for (const part of fresh.querySelectorAll("[data-part]")) {
    const old = form.querySelector(`[data-part="${part.dataset.part}"]`);
    if (old) morph(old, part);
  }
  const { values } = fresh.querySelector("[data-values]").dataset;
  for (const [name, value] of Object.entries(JSON.parse(values))) form.elements[name].value = value;
}

// An input is in use if it has the focus or a half-typed date. Such a date is posted as blank, so
// replacing the input would lose it.
const isInUse = (element) => element === document.activeElement || element.validity?.badInput;

// Updates an element from its fresh copy. Elements in use are kept. So are unchanged ones, which
// screen readers would otherwise announce again.
function morph(old, fresh) {
  if ((isInUse(old) && old.name === fresh.name) || old.isEqualNode(fresh)) return;
  const [oldChildren, newChildren] = [[...old.children], [...fresh.children]];
  if ([...old.querySelectorAll("*")].some(isInUse) && oldChildren.length === newChildren.length) {
    oldChildren.forEach((child, index) => morph(child, newChildren[index]));
  } else if (old.dataset.part) {
    old.replaceChildren(...fresh.childNodes);
  } else {
    old.replaceWith(fresh);
  }
}

// Fills in the inputs named in a button's value, as the server does without JavaScript.
function applyButton(event) {
  const button = event.target.closest('button[name="_set"]');
  if (!button) return;
  event.preventDefault();
  const fields = new URLSearchParams(button.value);
  for (const name of new Set(fields.keys())) {
    const input = form.elements[name];
    const values = fields.getAll(name);
    if (name === "plain_also_at") {
      setTimes(values.filter(Boolean));
    } else if (input instanceof RadioNodeList) {
      for (const each of input) each.checked = values.includes(each.value);
    } else if (input) {
      input.value = values[0];
      input.dispatchEvent(new Event("change", { bubbles: true }));
    }
  }
  // Move the focus to the preview, because the next refresh may remove the button.
  if (region.contains(button)) region.focus();
  form.dispatchEvent(new Event("change"));
}

function addTime(value) {
  const entry = Object.assign(blankTime.cloneNode(true), { hidden: false });
  blankTime.before(entry);
  return Object.assign(entry.querySelector("input"), { value, disabled: false });
}

function setTimes(values) {
  while (blankTime?.previousElementSibling) blankTime.previousElementSibling.remove();
  if (blankTime) values.forEach(addTime);
}

function editTimes(event) {
  const button = event.target.closest(".dc-times button");
  if (!button) return;
  event.preventDefault();
  if (!button.matches("[data-dc-remove]")) return addTime("").focus();
  button.parentElement.remove();
  blankTime.nextElementSibling.focus();
  scheduleRefresh();
}

if (form) {
  // These buttons, and the hint that names one, are only needed without JavaScript.
  document.querySelectorAll("[data-dc-plain]").forEach((element) => element.remove());
  form.addEventListener("input", scheduleRefresh);
  form.addEventListener("change", scheduleRefresh);
  // Use onchange: admin popups and Select2 trigger "change" through jQuery, which skips native listeners.
  for (const select of form.querySelectorAll("select")) select.onchange ??= scheduleRefresh;
  form.addEventListener("click", applyButton);
  addEventListener("online", scheduleRefresh);
  if (blankTime) {
    // Disable the hidden input and post a blank value instead, so that the server sees the field.
    blankTime.hidden = blankTime.querySelector("input").disabled = true;
    form.addEventListener("formdata", (event) => event.formData.append("plain_also_at", ""));
    blankTime.nextElementSibling?.setAttribute("type", "button"); // so that Enter never presses it
    form.addEventListener("click", editTimes);
  }
  refresh();
}
