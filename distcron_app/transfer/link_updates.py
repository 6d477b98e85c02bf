"""Turn the ``starts`` and ``after`` of all imported entries into one change of the links."""

import dataclasses
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

from distcron_app.operations.actor import Actor
from distcron_app.operations.link_plans import Link, LinkPlan, LinkRequest
from distcron_app.operations.links import LinkChange, change_links, describe_changes
from distcron_app.operations.permissions import require
from distcron_app.transfer.importer import ImportResult

_MAX_PROBLEMS = 50  # The number of problems that are reported for each entry.
# The index of an entry, and the field that changes: "starts", "after", or "" for neither.
type _Place = tuple[int, str]


def update_links(
    results: Sequence[ImportResult], author: Actor, *, dry_run: bool, trusted: bool = True
) -> list[ImportResult]:
    """Change the links, and add the changes to the results. Pass the unchanged entries too.

    An entry with a refused link gets a problem, and none of its links are changed. Unless
    ``trusted`` is set, raise MissingPermission if the user lacks a permission for a link.
    """
    problems: dict[int, list[str]] = {}
    while True:
        listing = _Listing(results, refused=problems)
        plan = change_links(listing.request(), author, trusted=trusted, dry_run=dry_run)
        if not plan.refused:
            break
        for link, refusal in plan.refused.items():
            require(author.user, refusal.names if refusal.reason == "permission" else ())
            for index, field in listing.wanted[link]:
                problems.setdefault(index, []).append(f"{field}: {refusal}")
    changes = defaultdict(list)
    for (index, field), change in listing.report(plan):
        changes[index].append((field, change))
    updated = list(results)
    for index in {*changes, *problems}:
        updated[index] = _with_links(results[index], changes[index], problems.get(index, ()))
    return updated


class _Listing:
    """The links that the entries list, and the stored links that they remove by omission."""

    def __init__(self, results: Sequence[ImportResult], refused: Collection[int]) -> None:
        self._entries = [each.wanted for each in results]
        # The stored key of each entry, which on MySQL may differ in case.
        self._keys = {each.wanted.key: (each.before or each.wanted).key for each in results}
        self._listed = set(self._keys.values())
        self._created = {e.wanted.key: i for i, e in enumerate(results) if e.outcome == "created"}
        self.wanted: dict[Link, list[_Place]] = defaultdict(list)
        self._optional: set[Link] = set()
        # Entry indexes by key. The entries in _replacing list all of a schedule's followers, so a
        # stored link that they omit is removed. Those in _complete also give all of the schedule's
        # fields.
        self._replacing: dict[str, int] = {}
        self._complete: dict[str, int] = {}
        # The ``after`` of each skipped entry, by key.
        self._skipped: dict[str, Collection[tuple[str, str]]] = {}
        for index, each in enumerate(results):
            if each.is_accepted and index not in refused:
                self._read(index)
            else:
                self._skipped[self._keys[each.wanted.key]] = each.wanted.after

    def request(self) -> LinkRequest:
        return LinkRequest(
            wanted=self.wanted,
            optional=self._optional,
            removes=self._removes if self._replacing else None,
            is_implicit=self._is_implicit,
            settled=[key for key in self._complete if self._has_empty_after(key)],
            new_keys=self._created,
        )

    def report(self, plan: LinkPlan) -> Iterator[tuple[_Place, LinkChange]]:
        """Yield what to report about each link, with the index and field of its entry.

        Besides the changes, this includes optional links that were "skipped", and stored links that
        were "kept" although the input does not list them.
        """
        for change in describe_changes(plan):
            link = change.link
            if change.outcome == "removed":
                yield (self._replacing[link.parent], "starts"), change
            elif link in self.wanted:
                yield self.wanted[link][0], change
            else:
                yield (self._created[link.parent], ""), change
        for link in sorted(self._optional.intersection(plan.left_out)):
            yield (self.wanted[link][0][0], ""), LinkChange(link, "skipped")
        for link in sorted(plan.final.intersection(plan.stored).difference(self.wanted)):
            index = self._replacing.get(link.parent, self._complete.get(link.follower))
            if index is not None:
                yield (index, ""), LinkChange(link, "kept")

    def _read(self, index: int) -> None:
        entry = self._entries[index]
        key = self._keys[entry.key]
        is_kept = entry.if_missing and key not in self._created
        for event, name in entry.starts or ():
            if not is_kept or name in self._created:
                self.wanted[Link(key, event, self._keys.get(name, name))].append((index, "starts"))
        for event, name in entry.after:
            if not is_kept or name in self._created:
                link = Link(self._keys.get(name, name), event, key)
                self.wanted[link].append((index, "after"))
                # An export can list a link whose parent is not in the file. The importing project
                # may not have that parent, so make the link optional: it is skipped instead of
                # refused.
                if entry.is_exported and name not in self._keys:
                    self._optional.add(link)
        if entry.starts is not None and not is_kept:
            self._replacing[key] = index
        if entry.is_replacement and entry.starts is not None and not is_kept:
            self._complete[key] = index

    def _removes(self, link: Link) -> bool:
        if link.parent not in self._replacing:
            return False
        among = self._entries[self._replacing[link.parent]].starts_among
        if among is not None and link.follower not in among:
            return False
        # A follower whose entry was skipped may still want this link. Keep the link if that entry's
        # ``after`` lists it. Also keep it if the parent's entry has no "starts" key, because the
        # ``after`` may have been unreadable.
        after = self._skipped.get(link.follower)
        return after is None or not (self._omits_starts(link) or (link.event, link.parent) in after)

    def _omits_starts(self, link: Link) -> bool:
        given = self._entries[self._replacing[link.parent]].link_keys
        return given is not None and "starts" not in given

    def _has_empty_after(self, key: str) -> bool:
        entry = self._entries[self._complete[key]]
        return "after" in (entry.link_keys or ()) and not entry.after

    def _is_implicit(self, link: Link) -> bool:
        """Return whether removing a link may be unintended, as the file's author may not know it.

        That is so if the parent's entry has no "starts" key, or if it lists other links and the
        follower is not in the file.
        """
        parent = self._entries[self._replacing[link.parent]]
        if parent.link_keys is None:
            return False
        return self._omits_starts(link) or bool(parent.starts and link.follower not in self._listed)


def _with_links(
    result: ImportResult, changes: Sequence[tuple[str, LinkChange]], problems: Sequence[str]
) -> ImportResult:
    result = dataclasses.replace(
        result,
        problems=(*result.problems, *list(dict.fromkeys(problems))[:_MAX_PROBLEMS]),
        links=tuple(change for _field, change in changes),
    )
    fields = [name for name in ("starts", "after") if name in dict(changes)]
    if not fields or result.outcome == "created":
        return result
    return dataclasses.replace(result, outcome="changed", changed=(*result.changed, *fields))
