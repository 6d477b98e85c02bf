"""A page's visible text and the English words in it, for the translation tests."""

import re
from html.parser import HTMLParser

# English words of the interface, except the technical terms that Indonesian keeps.
_WORDS = """
a about active add added after again ago all allowed already an and another any are arguments as
at attempt attempts back be because been before busy by cancel cancelled change changed claimed
click close command created day days delete deleted details did do does done download draining
due duration earlier edit empty ended every expired expires failed finished fits for free
from go goes has have held help history home hour hours if invalid is it its jobs
key kind language last late left lists locks lost marked may message more must name
needs never new newer next no nobody nodes none not notes nothing object of often old older once
one only optional or other over overdue overview owner page pages pause paused permission
pid planned previous process progress queued read reason reported reports required result resume
rule run running runs save schedule schedules search seconds select show sign since
skipped somebody started starts state stop succeeded that the their then there they this time
times timetable to too until updated user verb view waiting was what when where which who whole
why will with without yes yet you your zone
"""
ENGLISH = frozenset(_WORDS.split())
# Words from the test data and query strings, and words that Django itself
# does not translate in every supported release.
_ROWS = re.compile(
    r"- Select an option -|Model name|Add link|Change or view list link"
    r"|Vendor outage until Monday|Job 'shop\.export': not registered\.|Page \d\d of 80"
    r"|\(state: [^)]*\)|(?<=Pilih salah satu dari: )[\w, ]+"
    r"|\w+Error: (?:451 )?The mail server [\w ,]+\."
    r"|INFO|WARNING|ERROR|CRITICAL|[Dd]aylight saving time|[Dd]ry run"
    r"|Close invoices|Greet the team|Legacy sync|Mail digest|Nightly report|Old export|Sync orders"
)
# Names: dotted, with a slash or a hyphen, of flags, of locks, of settings and of commands.
_NAMES = re.compile(
    r"--[\w-]+|\w+(?:[./_-]\w+)+|\b(?:schedule|name):\w+|appendonly yes|READ COMMITTED"
    r"|schedulerctl (?:locks release|list|run)(?: KEY| NAME)?"
)
_SILENT_TAGS = {"code", "kbd", "pre", "script", "style", "textarea"}
_SPOKEN_ATTRIBUTES = {
    *("alt", "aria-label", "placeholder", "title", "data-label"),
    *("data-live", "data-held", "data-held-title", "data-stale", "data-done"),
}
# The registered jobs with their docstrings, the recorded values of an audit entry, and a
# word that Django itself does not translate.
_DATA = {("id", "id_job"), ("class", "field-difference"), ("alt", "Search"), ("translate", "no")}
_VOID_TAGS = {"br", "hr", "img", "input", "link", "meta", "wbr"}


class Visible(HTMLParser):
    """Collects visible and accessible text, except code and text marked as English."""

    def __init__(self) -> None:
        super().__init__()
        self.texts: list[str] = []
        self._hidden: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = dict(attrs)
        is_english = tag != "html" and given.get("lang") == "en"
        is_data = is_english or bool(_DATA & set(given.items()))
        if tag not in _VOID_TAGS and (self._hidden or tag in _SILENT_TAGS or is_data):
            self._hidden.append(tag)
            return
        is_read = given.get("type") != "hidden"
        spoken = [pair for pair in attrs if is_read and pair[0] in _SPOKEN_ATTRIBUTES]
        self.texts += [value or "" for name, value in spoken if (name, value) not in _DATA]
        if tag == "input" and given.get("type") == "submit":
            self.texts.append(given.get("value") or "")

    def handle_endtag(self, tag: str) -> None:
        if self._hidden and self._hidden[-1] == tag:
            self._hidden.pop()

    def handle_data(self, data: str) -> None:
        if not self._hidden:
            self.texts.append(data)


rows_and_names = re.compile(f"python manage.py schedulerctl show|{_ROWS.pattern}|{_NAMES.pattern}")


def english_words(text: str) -> set[str]:
    """Return the English words in ``text``, except names and test data."""
    prose = rows_and_names.sub(" ", text)
    return {word for word in re.findall(r"\b[a-z]+\b", prose.lower()) if word in ENGLISH}


def english_in(html: str) -> set[str]:
    """Return the English words in a page's visible and accessible text."""
    visible = Visible()
    visible.feed(html)
    return english_words("\n".join(visible.texts))


DASHBOARD = [
    *("overview", "schedules", "runs", "timeline", "calendar", "forecast", "nodes", "locks"),
    *("failures", "queue"),
]
