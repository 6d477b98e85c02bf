// Names the first run after a pause while its end is being entered. The server writes the sentence.

const DELAY_MS = 200;

const note = document.querySelector("[data-pause-end]");
const inputs = note.closest("form").querySelectorAll('[name^="until"]');
let timer = 0;
let pending = null;

async function refresh() {
  const { signal } = (pending = new AbortController());
  const url = new URL(note.dataset.pauseEnd, location.href);
  for (const input of inputs) url.searchParams.set(input.name, input.value);
  try {
    const response = await fetch(url, { signal, redirect: "error" }); // never display the login page
    note.textContent = response.ok ? await response.text() : "";
    note.hidden = !note.textContent;
  } catch {
    // The note stays hidden. The help text has the rule, and the result names the run.
  }
}

function scheduleRefresh() {
  clearTimeout(timer);
  pending?.abort();
  note.hidden = true;
  if ([...inputs].some((input) => input.value)) timer = setTimeout(refresh, DELAY_MS);
}

for (const input of inputs) input.addEventListener("input", scheduleRefresh);
// The inputs can have values already, after an error or when the user goes back in the history.
addEventListener("pageshow", scheduleRefresh);
