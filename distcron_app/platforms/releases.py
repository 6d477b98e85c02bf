"""The symbolic links that select a project's release, such as ``current -> releases/42``.

A node's parent process uses this module, so it must not import Django.
"""

import contextlib
import functools
import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from distcron_app.platforms.origin import Invocation

_PATH_VARIABLES = ("PATH", "PYTHONPATH", "VIRTUAL_ENV", "PWD")
_PATH_OPTION = "--pythonpath"


class ReleaseLink(NamedTuple):
    """A symbolic link to a directory. ``target`` is its real path at the time it was read."""

    path: str
    target: str

    def read_again(self) -> ReleaseLink:
        return ReleaseLink(self.path, os.path.realpath(self.path))

    @property
    def has_moved(self) -> bool:
        return os.path.isdir(self.path) and self.read_again() != self


class ReleaseLinks(NamedTuple):
    """The symbolic links that lead to a command's code.

    The command's paths pass through the ``followed`` links. The ``bypassed`` links lead to its code
    too, but the command would not notice if they moved. The usual cause is a relative path, because
    the system resolves the working directory only once.
    """

    followed: tuple[ReleaseLink, ...] = ()
    bypassed: tuple[ReleaseLink, ...] = ()

    def read_again(self) -> tuple[ReleaseLink, ...]:
        return tuple(link.read_again() for link in self.followed)

    def pin(self, command: Invocation, release: Iterable[ReleaseLink]) -> Invocation:
        """Return ``command`` with each path through a link replaced by the link's target.

        ``release`` is a result of ``read_again()``. The command's processes then keep importing
        from that release after the links have moved on.
        """
        moves = {}
        for first, chosen in zip(self.followed, release, strict=True):
            moves[first.path] = moves[first.target] = chosen.target
        arguments = []
        for argument in map(functools.partial(self._through_link, command), command.arguments):
            option = f"{_PATH_OPTION}=" if argument.startswith(f"{_PATH_OPTION}=") else ""
            arguments.append(option + _move(argument.removeprefix(option), moves))
        environment = dict(command.environment)
        for name in environment.keys() & _PATH_VARIABLES:
            paths = environment[name].split(os.pathsep)
            environment[name] = os.pathsep.join(_move(path, moves) for path in paths)
        directory = command.directory and _move(command.directory, moves)
        return Invocation(arguments, environment, directory)

    def unpin(self, command: Invocation) -> Invocation:
        """Return ``command`` with paths through the links, instead of paths into one release.

        The command then still works after that release has been deleted.
        """
        return self.pin(command, [ReleaseLink(link.path, link.path) for link in self.followed])

    def missed_by(self, command: Invocation) -> ReleaseLink | None:
        """Return a link that now points elsewhere, although ``command`` loads its old target.

        Return None if there is no such link.
        """
        paths = [Path(os.path.realpath(path)) for path in _code_paths(command)]
        for link in self.bypassed:
            if link.has_moved and any(path.is_relative_to(link.target) for path in paths):
                return link
        return None

    def _through_link(self, command: Invocation, argument: str) -> str:
        """Make a script's path absolute if it names a link, as ``current/manage.py`` does."""
        path = Path(command.directory or "", argument)
        is_linked = any(path.is_relative_to(link.path) for link in self.followed)
        return str(path) if is_linked and path.suffix == ".py" else argument


def find_release_links(command: Invocation) -> ReleaseLinks:
    """Return the links to the code of a Python command, with their present targets."""
    try:
        paths = list(_code_paths(command))
    except OSError:  # The working directory was deleted.
        return ReleaseLinks()
    followed = _links_among(parent for path in paths for parent in (path, *path.parents))
    resolved = [Path(os.path.realpath(path)) for path in paths]
    real = {parent for path in resolved for parent in (path, *path.parents)}
    targets = set(map(str, real)) - {link.target for link in followed}
    nearby = _links_among(entry for directory in real for entry in _list_links(directory))
    return ReleaseLinks(followed, tuple(link for link in nearby if link.target in targets))


def _code_paths(command: Invocation) -> Iterator[Path]:
    """Yield the directories that the command takes code from, without resolving links."""
    directory = Path(command.directory or os.getcwd())
    with contextlib.suppress(KeyError, OSError):
        # Prefer PWD, in which a shell records the path that was given to "cd", with its links
        # unresolved.
        if directory.samefile(command.environment["PWD"]):
            directory = directory / command.environment["PWD"]
    python, *arguments = command.arguments
    if os.path.exists(Path(python).parent.parent / "pyvenv.cfg"):
        yield Path(python).parent
    if "-m" in arguments:
        yield directory
    for previous, argument in zip(command.arguments, arguments, strict=False):
        if previous == _PATH_OPTION or argument.startswith(f"{_PATH_OPTION}="):
            yield directory / argument.removeprefix(f"{_PATH_OPTION}=")
        elif argument.endswith(".py") or os.path.isfile(directory / argument):
            yield (directory / argument).parent
    for path in filter(None, command.environment.get("PYTHONPATH", "").split(os.pathsep)):
        yield directory / path


def _links_among(paths: Iterable[Path]) -> tuple[ReleaseLink, ...]:
    links = sorted(set(filter(os.path.islink, paths)))
    return tuple(ReleaseLink(str(link), os.path.realpath(link)) for link in links)


def _list_links(directory: Path) -> list[Path]:
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        return [Path(entry.path) for entry in entries if entry.is_symlink()]
    return []


def _move(path: str, moves: dict[str, str]) -> str:
    for old in sorted(moves, key=len, reverse=True):
        if path == old or path.startswith(old + os.sep):
            return moves[old] + path.removeprefix(old)
    return path
