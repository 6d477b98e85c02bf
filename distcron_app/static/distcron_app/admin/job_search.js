// Puts a searchable combobox in front of a select, which still holds the value.
function addCombobox(select) {
  const createElement = (tag, values, ...children) => {
    const element = Object.assign(document.createElement(tag), values);
    element.append(...children);
    return element;
  };
  const input = createElement("input", { type: "text", id: select.id, autocomplete: "off" });
  const list = createElement("div", { id: `${select.id}_found`, hidden: true });
  const note = createElement("div", { role: "status" });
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
    note.textContent = "";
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
    if (list.hidden) note.textContent = select.dataset.dcEmpty ?? "";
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
    event.stopPropagation(); // Typing selects no job yet, so the form must not react.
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
    } else if (event.key === "Enter" && note.textContent) {
      event.preventDefault(); // Nothing matches, so Enter would save the previous job.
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
  select.replaceWith(createElement("div", { className: "dc-search" }, input, list, note, wrapper));
  wrapper.append(select);
  show();
}

document.querySelectorAll("select[data-dc-search]").forEach(addCombobox);
