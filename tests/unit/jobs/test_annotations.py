"""An argument arrives with the type of its annotation, or is refused."""

import importlib
import sys
import textwrap
from datetime import date
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import pytest

from distcron_app.errors import InvalidArguments
from distcron_app.jobs import registry
from distcron_app.jobs.checks import check_argument_types
from distcron_app.testing import run_job
from distcron_app.transfer.values import Fraction, job_arguments
from tests.messages import assert_mentions

DAY, TEXT = date(2027, 1, 31), "2027-01-31"
PK = "5f0c2a4e-7c1b-4b57-9d43-0e6a2f1c8b90"

# The other modules of the package ``depot``, whose ``jobs`` each test writes.
MODULES = {
    "__init__": "",
    "broken": "import not_installed\nclass Broken: ...",
    "circular": "from depot import jobs\nfrom decimal import Decimal as Price",
    "modes": "import enum\nclass Mode(enum.Enum):\n    DRY = 'dry'",
    "bases": """
        from __future__ import annotations
        import dataclasses, typing
        if typing.TYPE_CHECKING:
            from datetime import date as Day
            type Hidden = Day
        type Days = list[Day]
        @dataclasses.dataclass
        class Base[T]:
            day: Day
            item: T
        class BaseKeys[T](typing.TypedDict):
            day: Day
            item: T
    """,
}
HEADER = """
import collections, functools, enum, logging
from dataclasses import InitVar, dataclass, field
from typing import *
from distcron_app import job
from depot.bases import Base, BaseKeys, Days
import depot
lazy from decimal import Decimal as LazyDecimal
lazy from only_stubs import LazyStub
lazy from depot.broken import Broken as LazyBroken
if TYPE_CHECKING:
    import datetime as dt
    import depot.modes
    from collections.abc import Sequence as Seq
    from datetime import _StubName, date
    from decimal import Decimal
    from pathlib import Path
    from uuid import UUID
    from only_stubs import Stub
    from distcron_app import JobContext
    from .bases import Hidden
    from .broken import Broken
    from .circular import Price
    from .modes import Mode, Renamed
    from .moved import Moved
    from .modes import Mode as Placeholder
    from annex.gone import Gone
    Assigned = list[date]
    class Options(TypedDict):
        day: date
        more: NotRequired[Options]
    raise AssertionError("Only the statements for the needed names are executed.")
else:
    Placeholder = "Placeholder"

type Money = Decimal
type Fee = Money
type Many[T] = list[T]
type Defaulted[T = date] = list[T]
type Maybe[T] = T | None
type Tree = list[Tree] | None
type Json = dict[str, Json] | list[Json] | str | None
type Letter = Literal["a", "b"]
type Noted = Annotated[date, Stub(1)]
type Dangling = list[Undefined]
type Context = JobContext
Day = NewType("Day", "date")
Birthday = NewType("Birthday", Day)

@dataclass
class Plan:
    mode: Mode
    tags: Seq[str] = ()
    broken: Broken = None

@dataclass(slots=True)
class Node:
    day: date
    children: list[Node] = field(default_factory=list)

@dataclass
class Child(Base[Money]):
    date: date = None

@dataclass
class Stay:
    until: date
    date: Optional[date] = None
    next: Self | None = None

UNSET = sentinel("UNSET")

@dataclass
class Outer:
    class Mode(enum.Enum):
        INNER = "inner"
    mode: Mode
    limit: ClassVar[Undefined]
    fee: Final[Money] = 0

class Rank(enum.IntEnum):
    LOW = 1

class Status(enum.IntEnum):
    OPEN = 1

@dataclass
class Box[T]:
    item: T
    next: Self | None = None
    more: tuple[Box[T], ...] = ()

@dataclass
class Shelf:
    box: Box[Money]

@dataclass
class Checked:
    fee: Annotated[Money, "the fee", lambda fee: fee > 0]

@dataclass
class Limited:
    fee: Annotated[Money, f"up to {10**6:,}", dict(**{"max": 10**6}), f"{len(__name__):,}"]

@dataclass
class Listed:
    days: list[date]
    def list(self): ...

@dataclass
class Seeded:
    seed: InitVar[int]

class Keys(BaseKeys[Money], total=False):
    first: ReadOnly[Required[date]]
    stub: Stub

def local():
    @dataclass
    class Local:
        day: date
        next: Local | None = None
    return Local
Nested = local()
"""
WORK = "@job(name='work')\ndef work(value: {}, count: int = 0): return value"


@pytest.fixture(params=["", "from __future__ import annotations"], ids=["deferred", "strings"])
def load(request, tmp_path, monkeypatch, own_registry):
    """Return a function that imports ``depot.jobs`` with the given source after the header."""

    def write_and_import(source):
        (tmp_path / "depot").mkdir()
        jobs = request.param + HEADER + textwrap.dedent(source)
        for name, text in (MODULES | {"jobs": jobs}).items():
            (tmp_path / "depot" / f"{name}.py").write_text(textwrap.dedent(text))
        (tmp_path / "annex").mkdir()  # a namespace package
        monkeypatch.syspath_prepend(tmp_path)
        return importlib.import_module("depot.jobs")

    yield write_and_import
    for name in [name for name in sys.modules if name.partition(".")[0] in ("depot", "annex")]:
        del sys.modules[name]


def convert(name, value):
    return registry.get(name).check({"value": value})["value"]


def refusal(name, value):
    with pytest.raises(InvalidArguments) as caught:
        convert(name, value)
    return str(caught.value)


def define(load, annotations):
    """Define one job for each annotation, and return their names."""
    names = [f"work{number}" for number in range(len(annotations))]
    sources = map(WORK.format, annotations)
    load("\n".join(each.replace("work", name) for each, name in zip(sources, names, strict=True)))
    return names


def test_value_arrives_with_its_type(load):
    day, dry = repr(DAY), "<Mode.DRY: 'dry'>"
    cases = [
        *((each, "1.5", "Decimal('1.5')") for each in ("Money", "Fee", "LazyDecimal", "Price")),
        *((each, TEXT, day) for each in ("date", "dt.date", "'date'", "Noted", "Birthday")),
        *((each, TEXT, day) for each in ("Hidden", "date | None", "Maybe[Maybe[date]] | date")),
        *((each, TEXT, day) for each in ("Optional['date']", "Annotated[date, LazyBroken]")),
        *((each, [TEXT], f"[{day}]") for each in ("Many[date]", "Defaulted", "Days", "Assigned")),
        *((each, "dry", dry) for each in ("Mode", "depot.modes.Mode", "Literal[Mode.DRY]")),
        ("Placeholder", "dry", dry),
        ("Money | UNSET", "1.5", "Decimal('1.5')"),
        ("Mode | Literal['all']", "dry", dry),
        ("Mode | Literal['all']", "all", "'all'"),
        *((each, ["dry"], f"[{dry}]") for each in ("Seq[Mode]", "set[Mode]", "tuple[Mode, ...]")),
        *((f"{each}[date]", [TEXT], f"[{day}]") for each in ("MutableSet", "collections.deque")),
        ("tuple[date, int, Mode] | None", [TEXT, 1, "dry"], f"[{day}, 1, {dry}]"),
        ("tuple[Rank, Status]", [1, 1], "[<Rank.LOW: 1>, <Status.OPEN: 1>]"),
        ("Literal[0, 1] | Literal[False]", False, "False"),
        *((f"Mode | Literal[{each}]", "dry", dry) for each in ("Mode.DRY", "'dry'")),
        *((each, {"fee": 2}, f"{each}(fee=Decimal('2'))") for each in ("Checked", "Limited")),
        ("Listed", {"days": [TEXT]}, f"Listed(days=[{day}])"),
        (
            "Shelf",
            {"box": {"item": 1, "next": {"item": 2}, "more": [{"item": 3}]}},
            "Shelf(box=Box(item=Decimal('1'), next=Box(item=Decimal('2'), next=None, more=()), "
            "more=[Box(item=Decimal('3'), next=None, more=())]))",
        ),
        (
            "Stay",
            {"until": TEXT, "date": TEXT, "next": {"until": TEXT}},
            f"Stay(until={day}, date={day}, next=Stay(until={day}, date=None, next=None))",
        ),
        ("list['Mode']", ["dry"], f"[{dry}]"),
        ("Many[Many[Maybe[date]]]", [[TEXT, None]], f"[[{day}, None]]"),
        ("Path", "a", repr(Path("a"))),
        ("Literal[Letter, 'c']", "b", "'b'"),
        ("Tree", [[None], []], "[[None], []]"),
        ("Dangling", [], "[]"),
        ("Plan", {"mode": "dry", "tags": ["a"]}, f"Plan(mode={dry}, tags=['a'], broken=None)"),
        (
            "Child",
            {"day": TEXT, "item": 2, "date": None},
            f"Child(day={day}, item=Decimal('2'), date=None)",
        ),
        ("Base[date]", {"day": TEXT, "item": TEXT}, f"Base(day={day}, item={day})"),
        (
            "Child",
            {"day": TEXT, "item": 2, "date": TEXT},
            f"Child(day={day}, item=Decimal('2'), date={day})",
        ),
        (
            "Node",
            {"day": TEXT, "children": [{"day": TEXT, "children": [{"day": TEXT}]}]},
            f"Node(day={day}, children=[" * 3 + "])" * 3,
        ),
        (
            "Nested",
            {"day": TEXT, "next": {"day": TEXT}},
            f"local.<locals>.Local(day={day}, next=" * 2 + "None))",
        ),
        (
            "Outer",
            {"mode": "inner", "fee": 2},
            "Outer(mode=<Mode.INNER: 'inner'>, fee=Decimal('2'))",
        ),
        (
            "Keys",
            {"day": TEXT, "item": 2, "first": TEXT, "stub": 1},
            repr({"day": DAY, "item": Decimal(2), "first": DAY, "stub": 1}),
        ),
        ("Options", {"day": TEXT, "more": {"day": TEXT}}, repr({"day": DAY, "more": {"day": DAY}})),
        # These are plain JSON.
        *((each, [TEXT], repr([TEXT])) for each in ("Seq[str]", "Seq[Stub]", "Json", "List")),
        *((each, TEXT, repr(TEXT)) for each in ("Stub", "Stub.Inner[date] | None", "LazyStub")),
        *((each, TEXT, repr(TEXT)) for each in ("_StubName", "date | int", "'the last day'")),
        ("tuple[date, *tuple[date, ...]]", [TEXT] * 3, repr([TEXT] * 3)),
        ("'logging._Level'", 10, "10"),
        ("UUID", PK, repr(PK)),
    ]
    names = define(load, [annotation for annotation, _value, _expected in cases])
    for name, (annotation, value, expected) in zip(names, cases, strict=True):
        assert repr(convert(name, value)) == expected, annotation


def test_value_is_refused_without_affecting_other_parameters(load):
    cases = [
        ("Money", "much", "decimal number"),
        ("Letter", "c", "one of"),
        ("list[Stub]", 5, "a list"),
        ("list[LazyStub]", 5, "a list"),
        ("Tree", [[5]], "a list"),
        ("Keys", {"day": TEXT, "item": 2}, "first: is required"),
        ("Undefined", "1.5", "'Undefined' is not defined"),
        ("Dangling", ["1.5"], "'Undefined' is not defined"),
        ("Broken | None", "dry", "not_installed"),
        ("Broken | str", "dry", "not_installed"),
        ("Seq[Broken]", ["dry"], "not_installed"),
        ("Renamed", "dry", "cannot import name 'Renamed'"),
        ("Moved", "dry", "depot.moved"),
        ("Gone", "dry", "annex.gone"),
        ("'depot.bases.Lost'", "dry", "Lost"),
        ("tuple[date, date]", [TEXT], "length 2"),
        ("tuple[int, Broken]", [1, "dry"], "not_installed"),
        ("Rank | Status", 1, "two choices with the same value"),
        ("Literal[Broken.DRY]", "dry", "not_installed"),
        ("LazyBroken", "dry", "not_installed"),
        ("Plan", {"mode": "dry", "broken": 1}, "broken: has a type that cannot be loaded"),
        ("Seeded", {}, "seed: is an InitVar"),
    ]
    names = define(load, [annotation for annotation, _value, _term in cases])
    for name, (annotation, value, term) in zip(names, cases, strict=True):
        assert_mentions(refusal(name, value), name, "value", term)
        assert registry.get(name).parameters[1].type.kind == "int", annotation


@pytest.mark.parametrize("load", [""], indirect=True)
def test_a_field_may_use_the_names_of_its_class_and_function(load):
    load("""
        def make():
            class Speed(enum.Enum):
                FAST = "fast"
            @dataclass
            class Order:
                DRY = "dry"
                Dates = list[Money]
                mode: Literal[DRY]
                fees: Dates
                speed: Annotated[Speed, "the speed"]
            return Order
        @job(name="work")
        def work(value: make()): ...
    """)
    order = convert("work", {"mode": "dry", "fees": ["1.5"], "speed": "fast"})
    assert (order.mode, order.fees, order.speed.name) == ("dry", [Decimal("1.5")], "FAST")


def test_every_kind_of_callable_is_read(load):
    load("""
        from django.tasks import task

        def plain(first, value: Money, control: Context): ...
        class Service:
            type Own = Money
            def __call__(self, value: Own, control: JobContext | None = None): ...
            @classmethod
            def method(cls, value: Own, control: Context): ...
        @task
        def send(value: Money): ...

        job(name="partial")(functools.partial(plain, 1))
        job(name="wrapped")(functools.cache(functools.partial(plain, 1)))
        job(name="object")(Service())
        job(name="method")(Service.method)
        job(name="task")(send)
    """)
    for name in ("partial", "wrapped", "object", "method", "task"):
        assert convert(name, "1.5") == Decimal("1.5"), name
        assert registry.get(name).takes_context is (name != "task")


def test_attempt_gets_the_types_and_the_context(load):
    module = load("""
        @job(secret="fee", convert=True)
        def purge(control: Context, plan: Plan, fee: Money, pk: UUID):
            from depot.modes import Mode
            return [plan.mode is Mode.DRY, float(fee * 2), pk.version, control.attempt]
    """)
    arguments = {"plan": {"mode": "dry"}, "fee": "1.5", "pk": UUID(PK)}
    assert run_job(module.purge, arguments) == [True, 3.0, 4, 1]
    assert registry.get("depot.purge").without_own_checks().parameters[1].is_secret


def test_imported_decimal_is_exact_on_every_level(load):
    load("@dataclass\nclass Line:\n    fee: Money\n    next: Line | None\n" + WORK.format("Line"))
    arguments = job_arguments("work", {"value": {"next": {"fee": Fraction("10.10")}}})
    assert arguments == {"value": {"next": {"fee": "10.10"}}}


def test_imported_decimal_is_exact_in_a_tuple(load):
    load(WORK.format("tuple[float, Money]"))
    assert job_arguments("work", {"value": [Fraction("1.10")] * 2}) == {"value": [1.1, "1.10"]}


def test_type_is_imported_on_first_use_and_only_if_needed(load):
    module = load(WORK.format("Mode"))
    assert "depot.modes" not in sys.modules
    convert("work", "dry")
    assert "depot.circular" not in sys.modules
    assert "Mode" not in vars(module)


def test_type_that_is_defined_after_the_job_is_found(load):
    load(WORK.format("Later") + "\ntype Later = date")
    assert convert("work", TEXT) == DAY


def test_type_of_a_module_that_is_still_loading_is_not_taken_for_a_stub(load):
    source = f"""
if TYPE_CHECKING:
    from depot.jobs import Later as Early
{WORK.format("Early")}
from distcron_app.jobs import registry
registry.get("work").check({{"value": "1.5"}})
type Later = Money
"""
    with pytest.raises(InvalidArguments, match="cannot import name 'Later'"):
        load(source)


def test_without_source_a_hidden_type_is_refused(load):
    module = load("@job(name='work')\ndef work(control: JobContext, value: date): ...")
    Path(module.__file__).unlink()
    assert_mentions(refusal("work", TEXT), "'date' is not defined", "top level")
    assert registry.get("work").takes_context


def test_system_check_warns_of_a_type_that_cannot_be_loaded(load):
    load(WORK.format("list[Plan]"))
    [message] = check_argument_types(None)
    assert (message.id, message.is_serious()) == ("distcron.W080", False)
    assert_mentions(message.msg, "work", "value.broken", "not_installed")
