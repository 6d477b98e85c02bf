// A copy button copies the element before it.

document.addEventListener("click", async ({ target }) => {
  const button = target.closest("[data-dc-copy]");
  if (!button) return;
  const text = button.previousElementSibling;
  try {
    await navigator.clipboard.writeText(text.textContent);
  } catch {
    // The Clipboard API is unavailable over plain HTTP.
    const selection = document.getSelection();
    selection.selectAllChildren(text);
    document.execCommand("copy");
    selection.removeAllRanges();
  }
  button.value ||= button.textContent;
  button.textContent = button.dataset.dcCopy;
  setTimeout(() => (button.textContent = button.value), 1500);
});
