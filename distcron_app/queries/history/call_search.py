"""Find the calls of tasks by their arguments, and summarize a call for a list.

The database cannot mask secrets, so it only finds candidates. A call matches if its arguments still
match after masking. Nothing that a user can see, such as a count or a cursor, may depend on the
candidates. They too need whole words, so that guessing a part of a secret loads and masks no call.
"""

import contextlib
import copy
import dataclasses
import json
import re
from collections.abc import Collection, Iterator
from typing import Any

from django.db import connections
from django.db.models import Q, TextField
from django.db.models.fields.json import KT, KeyTextTransform
from django.db.models.functions import Cast, Length
from django.db.models.lookups import GreaterThan, IContains, IRegex

from distcron_app.database.bulk import inline_ids
from distcron_app.jobs.registry import masked_arguments
from distcron_app.jobs.secrets.secret_patterns import MASK
from distcron_app.jobs.task_calls import CALL, conceals_calls
from distcron_app.jobs.workloads import TASKS
from distcron_app.models import Run
from distcron_app.queries.run_explanations.tasks import task_call

_QUERY = re.compile(r"""(?:(?P<name>\w+) ?= ?)?(?P<quote>['"]?)(?P<value>.+?)(?P=quote)""", re.S)
# Only ASCII continues a word, because some scripts have no spaces. So does a mask, or a match would
# depend on the secret's first or last character.
_WORD = f"[0-9a-zA-Z{MASK[0]}]"
# The characters that ASCII JSON escapes.
_ESCAPED = re.compile(r'[^ -~]|["\\]')
# In a longer text, MySQL may abort a regular expression, and the whole query with it.
_MYSQL_REGEX_LENGTH = 20_000
# A list leaves out longer arguments, because masking a megabyte in each row would take seconds.
_MAX_LISTED_ARGUMENT = 2000
_MAX_CALL_LENGTH = 120


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class CallSearch:
    """A search for ``value`` as whole words in any argument, or as all of the argument ``name``."""

    text: str
    name: str | None
    value: str

    @classmethod
    def of(cls, text: str) -> CallSearch | None:
        """Return the search for a text, or None if there are no calls that the reader may see."""
        found = _QUERY.fullmatch(text)
        if not found or MASK[0] in text or not TASKS.is_used or conceals_calls():
            return None
        return cls(
            text=text if found["name"] else found["value"], name=found["name"], value=found["value"]
        )

    def candidates(self) -> Q:
        """Return a condition that every matching run meets. It also matches secrets."""
        # The exact call is ASCII JSON, which is the same text on every database.
        stored = Cast(KT(f"arguments__{CALL}__secret_values"), TextField())
        pattern = "".join(map(_in_json, self.value))
        if re.match(_WORD, self.value):
            pattern = rf"([^0-9a-z]|\\.|\\u....){pattern}"
        if re.match(_WORD, self.value[-1]):
            pattern += "[^0-9a-z]"
        has_words = Q(IRegex(stored, pattern))
        if self.name and re.fullmatch(r"\D\w*=[^\W_]+", f"{self.name}={self.value}", re.ASCII):
            # Another parameter may have a value such as 1 in every call. Only a name that is
            # nested, or part of a text, is among the stored values.
            own = Cast(KeyTextTransform(self.name, "arguments"), TextField())
            is_own = Q(IRegex(own, f"(^|[^0-9a-z]){self.value}($|[^0-9a-z])"))
            has_words = (is_own | Q(IContains(stored, self.name))) & has_words
        if connections[Run.objects.db].vendor == "mysql":
            has_words = Q(GreaterThan(Length(stored), _MYSQL_REGEX_LENGTH)) | has_words
        # LIKE rules out most calls several times faster than the regular expression.
        return Q(IContains(stored, max(_ESCAPED.split(self.value), key=len))) & has_words

    def among(self, run_ids: Collection[int]) -> set[int]:
        """Return the ids of those runs whose masked arguments match."""
        runs = Run.objects.filter(pk__in=inline_ids(run_ids)).order_by()
        words = _whole_words(self.text)
        return {
            pk
            for pk, job, arguments in runs.values_list("pk", "job", "arguments")
            for name, value in _leaves(masked_arguments(arguments, job))
            if self._matches(name, value, words)
        }

    def _matches(self, name: str, value: Any, words: re.Pattern[str]) -> bool:
        text = str(value)
        if name == self.name or not (self.name or isinstance(value, str)):
            return text.lower() == self.value.lower()
        return words.search(text) is not None


def brief_call(run: Run) -> str:
    """Return a task's masked call on one short line, or "" if the reader may see none."""
    if not run.workload.has_calls or run.is_concealed:
        return ""
    brief = copy.copy(run)
    # A damaged call must not break the list that shows its failure.
    with contextlib.suppress(AttributeError, LookupError, TypeError, ValueError):
        brief.arguments = {
            name: value
            for name, value in run.arguments.items()
            if name == CALL or len(str(value)) <= _MAX_LISTED_ARGUMENT
        }
        if call := task_call(brief):
            text = f"{call.path.rpartition('.')[2]}({', '.join(call.arguments)})"
            return text if len(text) <= _MAX_CALL_LENGTH else f"{text[:_MAX_CALL_LENGTH]}…"
    return ""


def _in_json(char: str) -> str:
    """Return a pattern for a character in ASCII JSON, in either case."""
    cases = {char} if char.isascii() else {char, char.lower(), char.upper(), char.title()}
    forms = [re.escape(json.dumps(case)[1:-1]) for case in sorted(cases)]
    return forms[0] if len(forms) == 1 else f"({'|'.join(forms)})"


def _whole_words(text: str) -> re.Pattern[str]:
    before, after = f"(?<!{_WORD})", f"(?!{_WORD})"
    if "@" in text:
        # Neither mary.ada@example.com nor ada@example.com.au is ada@example.com.
        before, after = rf"{before}(?<!\w[._+-])", rf"{after}(?![.-]\w)"
    start = before if re.match(_WORD, text) else ""
    end = after if re.match(_WORD, text[-1]) else ""
    return re.compile(start + re.escape(text) + end, re.IGNORECASE)


def _leaves(value: Any, name: str = "") -> Iterator[tuple[str, Any]]:
    """Yield each string, number and boolean in a JSON value, with the nearest key."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield from _leaves(item, key)
    elif isinstance(value, list):
        for item in value:
            yield from _leaves(item, name)
    elif value is not None:
        yield name, value
