"""Random imports, syncs, edits, renames and deletions of a small graph."""

import contextlib
import graphlib
import random

import pytest
from django.core.exceptions import ValidationError

from distcron_app import after, cron, schedules
from distcron_app.models import AuditEntry, Schedule
from tests.integration.chains.graph import entry, link_outcomes, links, lost_parents, on_success
from tests.integration.schedulerctl import ctl
from tests.sizes import size

pytestmark = [pytest.mark.django_db, pytest.mark.tier("ci")]

IN_FILE, IN_CODE = "abcd", "wxyz"


class Project:
    """Each step returns the followers whose links the user removed on purpose, and was shown."""

    def __init__(self, seed, code, load):
        self.random, self.code, self.load = random.Random(seed), code, load
        self.file = {"a": entry("a", 1), "b": entry("b", after="a"), "c": entry("c", after="w")}
        # The parent of each definition, or None if it has times.
        self.defined = {"w": None, "x": "w"}
        self.define()
        ctl("sync"), load(*self.file.values())

    def define(self):
        pairs = self.defined.items()
        self.code.define(*(after(p, key=k) if p else cron("0 1 * * *", key=k) for k, p in pairs))

    def keys(self):
        stored = Schedule.objects.order_by("key").values_list("key", flat=True)
        return self.random.sample(sorted({*stored, *self.file}), self.random.choice([0, 1, 1, 2]))

    def import_file(self):
        pick, key = self.random.choice, self.random.choice(IN_FILE)
        if key in self.file and pick([True, False]):
            self.file[key] |= {"priority": pick([1, 2, 3, 4, "invalid"])}
        else:
            lists = {name: self.keys() for name in ("starts", "after") if pick([True, False])}
            self.file[key] = entry(key, pick([None, 2]), **lists)
        rows = self.random.sample(list(self.file.values()), pick([1, *[len(self.file)] * 3]))
        flags = pick(
            [[], ["--skip-invalid"], ["--skip-invalid"], ["--skip-invalid", "--if-missing"]]
        )
        answer = self.check(lambda *more: self.load(*rows, flags=[*flags, *more]))
        for row, result in zip(rows, answer.data["schedules"], strict=True):
            if result["outcome"] != "refused" and "--if-missing" not in flags:
                assert links() >= {f"{each['key']}>{row['key']}" for each in row.get("after", ())}
                assert links() >= {f"{row['key']}>{each['key']}" for each in row.get("starts", ())}
        starts, listed = {r["key"]: r.get("starts") for r in rows}, {r["key"] for r in rows}
        removed = (
            name.split(">") for name, did in link_outcomes(answer).items() if did == "removed"
        )
        meant = {key for p, key in removed if starts[p] == [] or (starts[p] and key in listed)}
        return meant | {row["key"] for row in rows if row.get("after") == []}

    def sync(self):
        old, new = self.random.sample(IN_CODE, 2)
        if old in self.defined and self.random.random() < 0.7:
            self.defined[new] = self.defined.pop(old)
        else:
            self.defined[new] = next(iter(self.keys()), None)
        self.define()
        self.check(lambda *more: ctl("sync", *more))

    def edit(self):
        before, key = links(), self.random.choice(IN_FILE)
        with contextlib.suppress(ValidationError, Schedule.DoesNotExist):
            schedules.update(key, starts=on_success(*self.keys()))
        return {name.split(">")[1] for name in before - links()}

    def rename(self):
        old, new = self.random.sample(IN_FILE + "e", 2)
        if not Schedule.objects.filter(key=new):
            Schedule.objects.filter(key=old).update(key=new)

    def delete(self):
        before, key = links(), self.random.choice(IN_FILE + IN_CODE)
        answer = ctl("delete", key, "--reason", "test", "--yes", "--json")
        followers = {name.split(">")[1] for name in before - links()} - {key}
        assert not followers or set(answer.data.get("followers", ())) == followers

    def check(self, command):
        before = state()
        planned = command("--json", "--dry-run")
        assert state() == before, "The dry run wrote."
        done = command("--json")
        assert done.data["schedules"] == planned.data["schedules"], "The dry run differs."
        result = state()
        command("--json")
        assert state() == result, "Repeating it changed something."
        changes = dict.fromkeys(result[0] - before[0], "added")
        changes |= dict.fromkeys(before[0] - result[0], "removed")
        assert {k: did for k, did in link_outcomes(done).items() if did != "kept"} == changes
        return done


def state():
    return links(), list(Schedule.objects.order_by("pk").values()), AuditEntry.objects.count()


def started():
    """Return the ids of the schedules with times, or with a parent that has not left the code."""
    rows = Schedule.objects.in_bulk(field_name="key")
    pairs = [name.split(">") for name in links()]
    graphlib.TopologicalSorter({k: [p for p, f in pairs if f == k] for k in rows}).prepare()
    chained = {rows[key].pk for parent, key in pairs if not rows[parent].left_code_at}
    return chained, {row.pk for row in rows.values() if row.kind != "manual"}


@pytest.mark.parametrize("seed", range(size(2, full=40)))
def test_changes_match_their_reports_and_no_follower_is_left_silently(seed, code, load):
    project = Project(seed, code, load)
    followers, _timed = started()
    steps = ["import_file"] * 4 + ["sync", "sync", "edit", "rename", "delete"]
    for name in project.random.choices(steps, k=size(10, full=25)):
        unlinked = getattr(project, name)() or ()
        print(name, project.file, project.defined, links())
        chained, timed = started()
        followers -= set(Schedule.objects.filter(key__in=unlinked).values_list("pk", flat=True))
        followers = (followers | chained) - timed
        active = Schedule.objects.filter(state="active").values_list("key", flat=True)
        listed = set(lost_parents())
        assert listed >= set(active.filter(pk__in=followers - chained)), "A chain ended silently."
        assert not listed & set(active.filter(pk__in=chained | timed)), "A false report."
