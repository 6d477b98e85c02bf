// Refuses a half-typed date, time or number, which the browser would submit as blank.
// All other validation is left to the server, which knows the inputs that do not apply.

const ROW = ".form-row, .form-group, .field-row"; // Django's admin and its themes
const applies = (input) => getComputedStyle(input.closest(ROW) ?? input).display !== "none";

document.querySelector("[data-distcron-validated]")?.setAttribute("novalidate", "");

document.addEventListener("submit", (event) => {
  const input = [...event.target.elements].find((each) => each.validity?.badInput && applies(each));
  if (!input) return;
  event.preventDefault();
  for (const section of document.querySelectorAll("details")) section.open ||= section.contains(input);
  input.reportValidity();
  // Fall back to an alert if the browser could not focus the input, as on a theme's inactive tab.
  if (document.activeElement !== input) {
    alert(`${input.labels[0]?.textContent.trim() ?? input.ariaLabel} ${input.validationMessage}`);
  }
});
