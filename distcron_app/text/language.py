"""Choose the language of distcron's own text: English, unless a catalogue translates it.

If a site's language has no such catalogue, Django would still translate a few of the words, such as
weekdays, and mix two languages.

URLs, typed numbers and a project's signal receivers depend on the site's language, so writes never
run in distcron's own language.
"""

import contextlib
import functools
import re
import struct
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from gettext import find
from pathlib import Path
from typing import TYPE_CHECKING, cast

from django.apps import apps
from django.conf import settings
from django.utils import dates, translation
from django.utils.functional import lazy

if TYPE_CHECKING:
    from django.utils.functional import _StrPromise  # Only django-stubs has it.

type StrOrPromise = str | _StrPromise

_CATALOGUE = Path(__file__).parents[1] / "locale/id/LC_MESSAGES/django.mo"
# Matches the strings that identify a translation of distcron: four words or more, or a phrase about
# runs or schedules. A project's catalogue could contain any other string by chance.
_DISTINCTIVE = re.compile(r"(\w+\W+){3}\w|^(?=.*\w \w).*\b(runs?|schedules?|cron)\b", re.IGNORECASE)

_site: ContextVar[str | None] = ContextVar("distcron_site_language", default=None)


def site_language() -> str:
    """Return the language that is active outside ``in_own_language()``."""
    return _site.get() or translation.get_language() or ""


def own_language(language: str = "") -> str:
    """Return the language in which distcron shows its own text.

    That is ``language`` or the active one if distcron is translated into it. Otherwise it is
    LANGUAGE_CODE if that is translated, or else English.
    """
    language = language or translation.get_language() or ""
    if not language or language.startswith("en"):
        return language
    candidates = (language, settings.LANGUAGE_CODE) if settings.USE_I18N else ()
    return next((each for each in candidates if _has_catalogue(each, *settings.LOCALE_PATHS)), "en")


@contextlib.contextmanager
def in_own_language(language: str = "") -> Iterator[None]:
    """Activate ``own_language()`` for a block or, as a decorator, for a function."""
    active = translation.get_language() or ""
    own = own_language(language or active)
    if not language and own == active:
        yield
        return
    with _site.set(language or active), translation.override(own):
        yield


@contextlib.contextmanager
def in_page_language() -> Iterator[None]:
    """Like ``in_own_language()``, but for rendering a page of the dashboard."""
    with contextlib.nullcontext() if _overrides_need_site_language() else in_own_language():
        yield


def page_language() -> str:
    with in_page_language():
        return translation.get_language() or ""


def in_site_language() -> contextlib.AbstractContextManager[None]:
    """Activate ``site_language()`` for a block."""
    return translation.override(site) if (site := _site.get()) else contextlib.nullcontext()


@in_own_language()
def gettext(message: str) -> str:
    """Translate a word in ``own_language()``, for use outside the dashboard.

    Use this for words that Django's catalogues also have, which Django would otherwise translate
    into a language that distcron's other text lacks.
    """
    return translation.gettext(message)


@in_own_language()
def _own_text(text: _StrPromise) -> str:
    return str(text)


gettext_lazy = cast("Callable[[str], _StrPromise]", lazy(gettext, str))
# Each call of lazy() builds a class of about 30 kB, so all month and weekday names share this one.
_own_text_lazy = lazy(_own_text, str)
MONTHS, MONTHS_3, WEEKDAYS, WEEKDAYS_ABBR = (
    {number: _own_text_lazy(name) for number, name in names.items()}
    for names in (dates.MONTHS, dates.MONTHS_3, dates.WEEKDAYS, dates.WEEKDAYS_ABBR)
)


def _overrides_need_site_language() -> bool:
    """Return whether the project overrides dashboard templates, which need the site's language.

    Otherwise their text would not be translated, and their links could get another language's
    prefix or route.
    """
    folders = (folder for engine in settings.TEMPLATES for folder in engine.get("DIRS", ()))
    return _has_overrides(*folders)


@functools.cache
def _has_overrides(*folders: str) -> bool:
    others = (app for app in apps.get_app_configs() if app.name != "distcron_app")
    roots = (*folders, *(f"{app.path}/templates" for app in others))
    return any(Path(root, "distcron_app").is_dir() for root in roots)


@functools.cache
def _has_catalogue(language: str, *locale_paths: str) -> bool:
    """Return whether the language has a catalogue that translates distcron.

    A catalogue counts if it has one of distcron's distinctive strings, or only distcron's strings.
    """
    ours, locale = _msgids(_CATALOGUE), translation.to_locale(language)
    folders = (*locale_paths, *(f"{app.path}/locale" for app in apps.get_app_configs()))
    files = (file for each in folders for file in find("django", each, [locale], all=True))
    return any(
        ids <= ours or any(map(_DISTINCTIVE.search, ids & ours))
        for ids in filter(None, map(_msgids, files))
    )


def _msgids(file: str | Path) -> set[str]:
    """Return the source strings of a ``.mo`` file, which ``gettext`` has no public way to list."""
    data = Path(file).read_bytes()
    pair = struct.Struct("<2I" if data.startswith(b"\xde") else ">2I")
    count, start = pair.unpack_from(data, 8)
    table = pair.iter_unpack(data[start : start + count * pair.size])
    return {data[at : at + size].decode(errors="replace") for size, at in table if size}
