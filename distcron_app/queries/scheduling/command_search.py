"""Conditions that find the schedules or runs of a management command by its ``manage.py`` name.

Options are compared exactly, as whole words, starting from the first. Whether a word is secret
depends only on that word and the words before it. So if the typed words contain no secret, neither
do the stored words that they match, and a result reveals nothing that is masked.
"""

from django.db.models import Q, TextField, Value
from django.db.models.fields.json import KT
from django.db.models.functions import Cast
from django.db.models.lookups import Exact, IContains, IStartsWith

from distcron_app.database.text_matching import ExactText
from distcron_app.jobs.builtin import MANAGEMENT_COMMAND
from distcron_app.jobs.commands.command_names import is_command, split_args, without_prefix
from distcron_app.jobs.secrets.masking import MASK, list_secrets

# The number of words is limited because each word becomes one condition, and SQLite limits the
# depth of an expression.
_MAX_WORDS = 200
_NOTHING = Q(pk__in=())
_ANY_COMMAND = Q(job=MANAGEMENT_COMMAND)


def is_job(name: str) -> Q:
    """Return the condition for a job name, or for a command name with its leading options."""
    if not is_command(name):
        return Q(job=name)
    words = _words(name)
    return _starts_with(words) if words else _NOTHING


def job_contains(text: str) -> Q:
    """Return the condition for the schedules whose job name contains ``text``.

    A management command matches only if ``text`` includes ``manage.py``. Bulk actions also use this
    filter, so a name that is meant for other jobs must not select commands too.
    """
    if not is_command(text):
        return Q(job__icontains=text)
    words = _words(text)
    return _NOTHING if words is None else _typed_so_far(words)


def mentions_command(text: str) -> Q:
    """Return the condition for a text search. Options from the first secret on are ignored."""
    words = _words(text)
    if words is None:
        return _NOTHING
    if len(words) == 1 and not is_command(text):
        return _ANY_COMMAND & Q(IContains(_argument("command"), words[0]))
    if not words and not is_command(text):
        return _NOTHING
    return _typed_so_far(words[: 1 + _count_public(*words)] if words else [])


def _words(text: str) -> list[str] | None:
    """Return the command and its options, or None if the text cannot be split."""
    return split_args(without_prefix(text))


def _typed_so_far(words: list[str]) -> Q:
    """Return the condition for a command line that the user may not have finished typing.

    A single word matches the start of a command's name. With options, this is ``_starts_with()``.
    """
    if len(words) > 1:
        return _starts_with(words)
    return _ANY_COMMAND & Q(IStartsWith(_argument("command"), words[0])) if words else _ANY_COMMAND


def _starts_with(words: list[str]) -> Q:
    command, *args = words
    if len(args) > _MAX_WORDS or _count_public(*words) < len(args):
        return _NOTHING
    expected = {"command": command} | {f"args__{index}": arg for index, arg in enumerate(args)}
    equal = (Exact(ExactText(_argument(path)), ExactText(Value(v))) for path, v in expected.items())
    return _ANY_COMMAND & Q(*equal)


def _count_public(command: str, *args: str) -> int:
    """Return the number of arguments before the first one that is, or would be, masked."""
    pairs = enumerate(zip(args, list_secrets(list(args), command), strict=True))
    return next((index for index, (arg, spans) in pairs if spans or MASK in arg), len(args))


def _argument(path: str) -> Cast:
    return Cast(KT(f"arguments__{path}"), TextField())
