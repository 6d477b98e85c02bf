// Live preview, suggested fixes and job search for the schedule form. The server renders the
// fragments. Each feature has a plain input or submit button that works without JavaScript.

const DELAY_MS = 300;
const TIMEOUT_MS = 10000;

const region = document.querySelector("[data-distcron-preview]");
const form = region?.closest("form");
let timer = 0;
let pending = null;

async function refresh() {
  const controller = (pending = new AbortController());
  const timeout = setTimeout(() => controller.abort(), TIMEOUT_MS);
  const body = new URLSearchParams(new FormData(form));
  body.set("_viewer_zone", Intl.DateTimeFormat().resolvedOptions().timeZone);
  region.setAttribute("aria-busy", "true");
  try {
    const response = await fetch(region.dataset.distcronPreview, {
      method: "POST",
      body,
      credentials: "same-origin",
      redirect: "error", // never display the login page as a preview
      signal: controller.signal,
    });
    // A 429 response contains a message to display.
    if (response.ok || response.status === 429) applyFragments(await response.text());
  } catch {
    // Superseded or offline: keep the last preview.
  } finally {
    clearTimeout(timeout);
    if (pending === controller) region.removeAttribute("aria-busy");
  }
}

function scheduleRefresh() {
  // A response to older input would overwrite the current input.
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

// A half-typed date was posted as blank, so only the browser has it.
const isInUse = (element) => element === document.activeElement || element.validity?.badInput;

// Leaves elements in use alone, and unchanged ones, so screen readers do not repeat them.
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
    if (input instanceof RadioNodeList) {
      for (const each of input) each.checked = values.includes(each.value);
    } else if (input) {
      input.value = values[0];
      input.dispatchEvent(new Event("change", { bubbles: true }));
    }
  }
  // The next refresh may remove the button.
  if (region.contains(button)) region.focus();
  form.dispatchEvent(new Event("change"));
}

// Puts a searchable combobox in front of a select, which still holds the value.
function addCombobox(select) {
  const createElement = (tag, values, ...children) => {
    const element = Object.assign(document.createElement(tag), values);
    element.append(...children);
    return element;
  };
  const input = createElement("input", { type: "text", id: select.id, autocomplete: "off" });
  const list = createElement("div", { id: `${select.id}_found`, hidden: true });
  const options = [];
  const addOption = (option) => {
    const [name, ...about] = option.text.split(" — ");
    const id = `${list.id}_${options.length}`;
    const element = createElement("div", { id, role: "option" }, createElement("b", {}, name), " ", about.join(" — "));
    element.dataset.value = option.value;
    options.push(element);
    return element;
  };
  for (const each of select.children) {
    if (each.matches("optgroup")) {
      const title = createElement("i", {}, each.label);
      list.append(createElement("div", { role: "group", ariaLabel: each.label }, title, ...[...each.children].map(addOption)));
    } else if (each.value) {
      list.append(addOption(each));
    }
  }
  input.placeholder = list.ariaLabel = select.dataset.dcSearch;
  input.role = "combobox";
  input.ariaAutoComplete = "list";
  input.setAttribute("aria-controls", list.id);
  list.role = "listbox";

  const matches = () => options.filter((each) => !each.hidden);
  const highlighted = () => options.find((each) => each.ariaSelected === "true");
  const highlight = (option) => {
    for (const each of options) each.ariaSelected = String(each === option);
    input.setAttribute("aria-activedescendant", option?.id ?? "");
    option?.scrollIntoView({ block: "nearest" });
  };
  const open = (isOpen) => {
    list.hidden = !isOpen;
    input.ariaExpanded = String(isOpen);
  };
  const filterOptions = (text) => {
    const words = text.toLowerCase().split(/\s+/);
    for (const each of options) {
      const about = each.textContent.toLowerCase();
      each.hidden = !words.every((word) => about.includes(word));
    }
    for (const group of list.querySelectorAll("[role=group]")) {
      group.hidden = !group.querySelector("[role=option]:not([hidden])");
    }
    open(matches().length > 0);
    highlight(text ? matches()[0] : options.find((each) => each.dataset.value === select.value));
  };
  const show = () => {
    input.value = select.value;
    open(false);
  };
  const choose = (value) => {
    const isNew = select.value !== value;
    select.value = value;
    show();
    if (isNew) select.dispatchEvent(new Event("change", { bubbles: true }));
  };

  input.addEventListener("focus", () => input.select());
  input.addEventListener("click", () => filterOptions(""));
  input.addEventListener("input", (event) => {
    event.stopPropagation(); // nothing is selected yet
    filterOptions(input.value.trim());
  });
  input.addEventListener("keydown", (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) {
      event.preventDefault();
      if (list.hidden) return filterOptions("");
      const visible = matches();
      highlight(visible.at((visible.indexOf(highlighted()) + step) % visible.length));
    } else if (event.key === "Enter" && !list.hidden) {
      event.preventDefault();
      choose(highlighted()?.dataset.value ?? select.value);
    } else if (event.key === "Escape") {
      show();
    }
  });
  input.addEventListener("blur", () => {
    // Leaving the input after a partial name selects the highlighted job.
    const intended = list.hidden ? select.value : highlighted()?.dataset.value;
    if (input.value !== select.value) choose(input.value ? (intended ?? select.value) : "");
    open(false);
  });
  list.addEventListener("mousedown", (event) => {
    event.preventDefault(); // the input keeps the focus
    const option = event.target.closest("[role=option]");
    if (option) choose(option.dataset.value);
  });
  select.addEventListener("change", show);
  select.id += "_chosen";
  // Hide a wrapper, because some themes add their own widget next to each select.
  const wrapper = createElement("span", { hidden: true });
  select.replaceWith(createElement("div", { className: "dc-search" }, input, list, wrapper));
  wrapper.append(select);
  show();
}

if (form) {
  form.querySelectorAll("select[data-dc-search]").forEach(addCombobox);
  // These buttons are only needed without JavaScript.
  document.querySelectorAll("[data-dc-plain]").forEach((button) => button.remove());
  form.addEventListener("input", scheduleRefresh);
  form.addEventListener("change", scheduleRefresh);
  // Admin popups and Select2 trigger the event through jQuery, which calls only this property.
  for (const select of form.querySelectorAll("select")) select.onchange ??= scheduleRefresh;
  form.addEventListener("click", applyButton);
  refresh();
}
