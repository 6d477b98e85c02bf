"""Pages have room for the longer words of other languages."""

from typing import Any

import pytest

from tests.browser.conftest import SignIn, addresses
from tests.pseudo import OTHER, use_pseudo_language

pytestmark = pytest.mark.django_db(transaction=True)

# Finds clipped text that cannot be scrolled into view, and pages wider than the window.
CUT_OFF = """() => {
  const found = [];
  const page = document.documentElement;
  if (page.scrollWidth > page.clientWidth) found.push(`page: ${page.scrollWidth} px`);
  for (const each of document.querySelectorAll("body *")) {
    const style = getComputedStyle(each);
    const isHidden = ["hidden", "clip"].includes(style.overflowX) && each.clientWidth > 1;
    if (isHidden && !each.title && each.scrollWidth > each.clientWidth + 1 && each.innerText)
      found.push(`${each.tagName}.${each.className}: ${each.innerText.slice(0, 60)}`);
  }
  return found;
}"""


@pytest.mark.parametrize("width", [360, 1280])
def test_no_page_cuts_off_longer_words(
    sign_in: SignIn, rows: dict[str, Any], monkeypatch: pytest.MonkeyPatch, width: int
) -> None:
    use_pseudo_language(monkeypatch)
    # Disable JavaScript, so that the layout is stable while it is measured.
    context = sign_in(java_script_enabled=False, viewport={"width": width, "height": 800})
    page = context.new_page()
    found = {}
    for address in addresses(rows):
        page.goto(address)
        found[address] = page.evaluate(CUT_OFF)
    assert set(OTHER) & set(page.inner_text("h1"))
    assert len(found) > 30
    assert {address: texts for address, texts in found.items() if texts} == {}
