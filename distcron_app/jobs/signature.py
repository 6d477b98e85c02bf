"""Read a job's parameters from its signature, annotations and docstring.

This is the only place that resolves annotations. Each one is resolved separately, and only as far
as the conversion needs. A type that exists only in a library's stubs is plain JSON. Any other type
that cannot be loaded refuses its values, so that none arrives as text by accident.
"""

import ast
import dataclasses
import datetime
import decimal
import enum
import functools
import inspect
import pathlib
import re
import sys
import types
import typing
import uuid
from annotationlib import Format, ForwardRef, call_evaluate_function, get_annotations
from collections import abc, deque
from collections.abc import Callable, Iterator
from typing import Any, Self

from django.utils.functional import lazy
from django.utils.translation import gettext_lazy

from distcron_app.jobs.context import JobContext
from distcron_app.jobs.conversion import Parameter, ValueType, to_json
from distcron_app.runtime.lazy import import_if_present
lazy from distcron_app.jobs import checking_blocks

_ARGS_HEADING = re.compile("^(?:Args|Arguments|Parameters):$")
_ARGS_ENTRY = re.compile(r"^\*{0,2}(\w+)(?:\s*\([^)]*\))?:\s*(.*)$")
_NAMES = re.compile(r"(?<![.\w])\w+")

_PLAIN_KINDS: dict[Any, str] = {
    str: "str",
    int: "int",
    float: "float",
    bool: "bool",
    decimal.Decimal: "Decimal",
    datetime.date: "date",
    datetime.datetime: "datetime",
    pathlib.Path: "Path",
    list: "list",
    dict: "object",
}
_OPTIONAL_KINDS: dict[Any, str] = {
    uuid.UUID: "UUID",
    datetime.time: "time",
    datetime.timedelta: "timedelta",
}
# A JSON array arrives as a list for each of these.
_ARRAYS = (
    *(tuple, set, frozenset, deque, abc.Collection, abc.Iterable),
    *(abc.Sequence, abc.MutableSequence, abc.Set, abc.MutableSet),
)
_JSON_TYPES = [ValueType(kind=kind) for kind in ("json", "str", "int", "float", "bool")]
# The forms that say nothing about the type in their first argument.
_QUALIFIERS = (typing.Annotated, typing.Final, typing.ReadOnly, typing.Required, typing.NotRequired)
_CONTEXT = ValueType(factory=JobContext)
_NONE = ValueType(is_nullable=True)
_CANNOT_LOAD = gettext_lazy(
    "has a type that cannot be loaded ({cause}). Import or define the type at the top level of its "
    "module, or use Any."
)
_AMBIGUOUS = gettext_lazy("has two choices with the same value. Use one type, or distinct values.")
_INIT_VAR = gettext_lazy("is an InitVar, which cannot be stored. Make it a field.")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Signature:
    """A job's parameters, with the context parameter and ``**kwargs`` listed separately."""

    parameters: tuple[Parameter, ...]
    context_parameter: str | None
    accepts_extra: bool

    def problems(self) -> list[tuple[str, object]]:
        """Return the parameters and fields that refuse their values, each with its message."""
        return [found for each in self.parameters for found in each.type.problems(each.name)]


def read_signature(
    function: Callable[..., object], label: str, *, convert: bool = False, imports: bool = False
) -> Signature:
    """Inspect a job function. Raise TypeError if it cannot be called with keyword arguments.

    ``convert`` is the option of that name in ``@job``. Without ``imports``, a type that is under
    ``TYPE_CHECKING`` is among the signature's problems.
    """
    parameters: list[Parameter] = []
    context_parameter = None
    accepts_extra = False
    scope = _Scope(convert=convert, imports=imports).inside(_annotated_function(function))
    help_texts = _parameter_help(function)
    for position, raw in enumerate(call_signature(function).parameters.values()):
        if raw.kind is raw.POSITIONAL_ONLY:
            raise TypeError(
                f"Job {label!r}: parameter {raw.name!r} is positional-only, but arguments are "
                "passed by name. Remove the '/' from the signature."
            )
        if raw.kind is raw.VAR_KEYWORD:
            accepts_extra = True
        if raw.kind in (raw.VAR_KEYWORD, raw.VAR_POSITIONAL):
            continue  # Ignore *args, because arguments are passed only by name.
        is_plain_ctx = position == 0 and raw.name == "ctx" and raw.annotation is raw.empty
        value_type = _CONTEXT if is_plain_ctx else _value_type(raw.annotation, scope)
        if value_type is _CONTEXT and context_parameter is None:
            context_parameter = raw.name
        elif value_type is _CONTEXT and not imports:  # The first use must not fail a whole page.
            raise TypeError(
                f"Job {label!r}: {context_parameter!r} and {raw.name!r} both ask for the "
                "context. Keep one."
            )
        else:
            help_text = help_texts.get(raw.name, "")
            parameters.append(_parameter(raw.name, value_type, raw.default, help_text))
    return Signature(
        parameters=tuple(parameters),
        context_parameter=context_parameter,
        accepts_extra=accepts_extra,
    )


def call_signature(function: Callable[..., object], **options: Any) -> inspect.Signature:
    """Return the signature, even if an annotation has a name imported under TYPE_CHECKING."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF, **options)


def _annotated_function(function: Any) -> Any:
    """Return the function whose annotations are in a callable's signature."""
    function = inspect.unwrap(function)
    if isinstance(function, functools.partial):
        return _annotated_function(function.func)
    if inspect.isroutine(function):
        return function
    return inspect.unwrap(function.__init__ if inspect.isclass(function) else function.__call__)


def _parameter(name: str, value_type: ValueType, default: object, help_text: str) -> Parameter:
    is_required = default is inspect.Parameter.empty or default is dataclasses.MISSING
    if default is None:
        value_type = dataclasses.replace(value_type, is_nullable=True)
    return Parameter(
        name=name,
        type=value_type,
        is_required=is_required,
        default=None if is_required else default,
        help=help_text,
    )


class _Missing:
    """Stands in for a name that cannot be loaded, so that the rest of its annotation evaluates."""

    __iter__ = None

    def __init__(self, name: str, value_type: ValueType) -> None:
        self.value_type = _CONTEXT if name == JobContext.__name__ else value_type

    def __getattr__(self, name: str) -> _Missing:
        if name.startswith("__"):
            raise AttributeError(name)
        return _Missing(name, self.value_type)

    def __call__(self, *_args: object, **_keywords: object) -> Self:
        return self

    __getitem__ = __or__ = __ror__ = __call__


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _Scope:
    """The place where an annotation was written, and the options for reading it."""

    convert: bool
    imports: bool
    globals: dict[str, Any] = dataclasses.field(default_factory=dict)
    locals: dict[str, Any] = dataclasses.field(default_factory=dict)
    # The types that a generic alias or class has been given, by type variable.
    variables: dict[object, ValueType] = dataclasses.field(default_factory=dict)
    # The aliases and records that are being read, outermost first.
    parents: tuple[object, ...] = ()
    # The innermost of those records, which ``Self`` stands for, with its scope.
    record: tuple[object, _Scope] | None = None
    # The names from TYPE_CHECKING blocks, by module. All scopes of a signature share this, because
    # a class that is defined in such a block must be created only once.
    loaded: dict[tuple[object, str], object] = dataclasses.field(default_factory=dict)

    def inside(self, owner: Any, arguments: tuple[Any, ...] = ()) -> _Scope:
        """Return the scope of a function, class or alias, given its type arguments in this one."""
        module = sys.modules.get(getattr(owner, "__module__", ""))
        names = getattr(owner, "__globals__", vars(module) if module else {})
        given = [_value_type(each, self) for each in arguments]
        variables = dict(zip(getattr(owner, "__parameters__", ()), given, strict=False))
        local = _local_types(owner, names)
        return dataclasses.replace(self, globals=names, locals=local, variables=variables)

    def evaluate(self, hint: object) -> Any:
        """Return the value of a string or forward reference, and any other hint unchanged."""
        if isinstance(hint, str):
            hint = ForwardRef(hint.strip())
        try:
            return self.evaluate(self._evaluate(hint)) if isinstance(hint, ForwardRef) else hint
        except SyntaxError:
            return Any  # The annotation is prose.
        except Exception as error:  # noqa: BLE001 - an annotation is any expression
            return _Missing("", _refusing(error))

    def _evaluate(self, reference: ForwardRef) -> object:
        names = dict(self.locals)
        for name in _NAMES.findall(reference.__forward_arg__):
            value = self.globals.get(name)
            # The "else" of a TYPE_CHECKING block may have a placeholder, as in Mode = "Mode".
            if type(value) is types.LazyImportType or (type(value) is str and value == name):
                names[name] = self._load(name)
        while True:
            try:
                return reference.evaluate(globals=self.globals, locals=names)
            except NameError as error:
                if not error.name or error.name in names:
                    raise
                names[error.name] = self._load(error.name)
            except AttributeError as error:
                # A block may have "import shop.enums", while the module itself imports only shop.
                package: Any = error.obj
                if not (self.imports and inspect.ismodule(package) and error.name):
                    raise
                import_if_present(f"{package.__name__}.{error.name}")
                if not hasattr(package, error.name):
                    if checking_blocks.is_projects(package.__name__):
                        raise
                    return Any  # The name exists only in stubs, as "logging._Level" does.

    def _load(self, name: str) -> object:
        """Return a global that is undefined or imported lazily, or else a stand-in."""
        if not self.imports:
            return _Missing(name, _refusing(NameError(name)))
        key = (self.globals.get("__name__"), name)
        try:
            if type(value := self.globals.get(name)) is types.LazyImportType:
                return checking_blocks.imported(value.resolve)
            if key not in self.loaded:
                self.loaded[key] = checking_blocks.load(self.globals, name)
            return self.loaded[key]
        except checking_blocks.OnlyInStubs:
            return _Missing(name, ValueType())
        except (Exception, SystemExit) as error:  # noqa: BLE001 - an import can raise anything
            return _Missing(name, _refusing(error))


def _local_types(owner: Any, module: dict[str, Any]) -> dict[str, Any]:
    """Return the type parameters of ``owner``, and the types in its class if it has one."""
    holder = owner
    if inspect.isroutine(owner):
        holder, members = None, module
        for part in owner.__qualname__.split(".")[:-1]:
            holder = members.get(part)
            members = dict(vars(holder)) if inspect.isclass(holder) else {}
    names: dict[str, Any] = {}
    if inspect.isclass(holder):
        if holder.__name__ not in module:
            names[holder.__name__] = holder
        # Leave out the other members, because a field or method is often named like its type.
        for name, value in vars(holder).items():
            if isinstance(value, type | typing.TypeAliasType | typing.NewType):
                names[name] = value
    for each in (*getattr(holder, "__type_params__", ()), *getattr(owner, "__type_params__", ())):
        names[each.__name__] = each
    return names


def _refusing(error: BaseException) -> ValueType:
    cause = f"{type(error).__name__}: {error}"
    problem = lazy(lambda: _CANNOT_LOAD.format(cause=cause), str)()
    return ValueType(problem=problem, is_nullable=True)


def _value_type(hint: Any, scope: _Scope) -> ValueType:
    """Return the type for an annotation. An error in it affects nothing else."""
    try:
        return _read_type(_unqualified(hint, scope)[0], scope)
    except Exception as error:  # noqa: BLE001 - aliases and default factories are project code
        return _refusing(error)


def _unqualified(hint: Any, scope: _Scope) -> tuple[Any, list[object]]:
    """Return the evaluated annotation without its qualifiers, and those qualifiers."""
    hint, qualifiers = scope.evaluate(hint), []
    while (origin := typing.get_origin(hint)) in _QUALIFIERS:
        qualifiers.append(origin)
        hint = scope.evaluate(typing.get_args(hint)[0])
    return hint, qualifiers


def _read_type(hint: Any, scope: _Scope) -> ValueType:
    origin, inner = typing.get_origin(hint) or hint, typing.get_args(hint)
    if isinstance(hint, _Missing):
        return hint.value_type
    if hint is JobContext:
        return _CONTEXT
    if hint is typing.Self and scope.record:
        return _named_type(*scope.record)
    if isinstance(hint, typing.TypeVar):
        return scope.variables.get(hint) or _unbound_variable(hint, scope)
    if isinstance(origin, typing.TypeAliasType | typing.NewType) or _is_record(origin):
        return _named_type(origin, scope.inside(origin, inner))
    if origin is typing.Union:
        # A sentinel can only be a default, because JSON cannot hold one.
        return _union([_value_type(each, scope) for each in inner if type(each) is not sentinel])
    if origin in _ARRAYS and inner and not any(map(_is_unpacked, inner)):
        items = [_value_type(each, scope) for each in inner if each is not ...]
        return _array(items, is_fixed=origin is tuple and ... not in inner)
    if origin is typing.Literal:
        return _literal(inner, scope)
    if origin is list and inner:
        return ValueType(kind="list", item=_value_type(inner[0], scope))
    if origin is dict and inner and scope.convert:
        return ValueType(kind="object", item=_value_type(inner[-1], scope))
    if hint is None or hint is types.NoneType:
        return _NONE
    if not isinstance(origin, type):
        return ValueType()
    if issubclass(origin, enum.Enum):
        return ValueType(kind="choice", choices=tuple((to_json(each), each) for each in origin))
    kinds = _PLAIN_KINDS | _OPTIONAL_KINDS if scope.convert else _PLAIN_KINDS
    return ValueType(kind=kinds.get(origin, "json"))


def _is_unpacked(hint: object) -> bool:
    return typing.get_origin(hint) is typing.Unpack or getattr(hint, "__unpacked__", False)


def _array(items: list[ValueType], *, is_fixed: bool) -> ValueType:
    """Return the type of a collection other than a list. A fixed one has a type for each item."""
    if all(dataclasses.replace(each, is_nullable=False) in _JSON_TYPES for each in items):
        return ValueType()
    if is_fixed:
        return ValueType(positions=tuple(items))
    return ValueType(kind="list", item=items[0])


def _unbound_variable(variable: Any, scope: _Scope) -> ValueType:
    evaluate = variable.evaluate_default if variable.has_default() else variable.evaluate_bound
    return _value_type(evaluate and call_evaluate_function(evaluate, Format.FORWARDREF), scope)


def _union(members: list[ValueType]) -> ValueType:
    """Return the type of ``X | None``. A union of different types is plain JSON."""
    others = []
    for member in members:
        if member is _CONTEXT or member.problem is not None:
            return member
        if member is not _NONE:
            others.append(dataclasses.replace(member, is_nullable=False))
    if others and all(each.kind == "choice" for each in others):
        others = [_merged([choice for each in others for choice in each.choices])]
    if not others or any(each != others[0] for each in others[1:]):
        return ValueType()
    return dataclasses.replace(others[0], is_nullable=any(each.is_nullable for each in members))


def _merged(choices: list[tuple[object, object]]) -> ValueType:
    """Return one choice for each JSON value. Refuse a value that could be either of two members."""
    values: dict[tuple[type, object], object] = {}
    for form, value in choices:
        other = values.setdefault((type(form), form), value)  # In JSON, 1 is not True.
        if other is not value and isinstance(other, enum.Enum) and isinstance(value, enum.Enum):
            return ValueType(problem=_AMBIGUOUS)
    merged = tuple((form, value) for (_type, form), value in values.items())
    return ValueType(kind="choice", choices=merged)


def _literal(values: tuple[Any, ...], scope: _Scope) -> ValueType:
    choices: list[tuple[object, object]] = []
    is_nullable = None in values
    for each in values:
        value = scope.evaluate(each) if isinstance(each, ForwardRef) else each
        if isinstance(value, _Missing | typing.TypeAliasType):
            nested = _value_type(value, scope)
            if nested.kind != "choice":
                return nested
            choices += nested.choices
            is_nullable |= nested.is_nullable
        elif value is not None:
            choices.append((to_json(value), value))
    return ValueType(kind="choice", choices=tuple(choices), is_nullable=is_nullable)


def _is_record(hint: object) -> bool:
    return typing.is_typeddict(hint) or (isinstance(hint, type) and dataclasses.is_dataclass(hint))


def _named_type(named: Any, scope: _Scope) -> ValueType:
    """Return the type of an alias, a NewType, a dataclass or a TypedDict, in its own scope."""
    if named in scope.parents:
        # A type that contains itself is read one level further whenever a value reaches that level.
        restarted = dataclasses.replace(scope, parents=())
        return ValueType(recursive=functools.cache(lambda: _named_type(named, restarted)))
    scope = dataclasses.replace(scope, parents=(*scope.parents, named))
    if isinstance(named, typing.NewType):
        return _value_type(named.__supertype__, scope)
    if isinstance(named, typing.TypeAliasType):
        return _value_type(call_evaluate_function(named.evaluate_value, Format.FORWARDREF), scope)
    scope = dataclasses.replace(scope, record=(named, scope))
    if typing.is_typeddict(named):
        return ValueType(kind="record", fields=tuple(_keys(named, scope)))
    return ValueType(kind="record", fields=tuple(_fields(named, scope)), factory=named)


def _ancestry(record: Any, scope: _Scope) -> Iterator[tuple[Any, _Scope]]:
    """Yield a class after its bases, each with the scope of its own annotations."""
    for base in types.get_original_bases(record):
        origin = typing.get_origin(base) or base
        if _is_record(origin):
            yield from _ancestry(origin, scope.inside(origin, typing.get_args(base)))
    yield record, scope


def _keys(record: Any, scope: _Scope) -> Iterator[Parameter]:
    """Yield the keys of a TypedDict."""
    help_texts = _parameter_help(record)
    ancestry = [
        (get_annotations(owner, format=Format.FORWARDREF), inner)
        for owner, inner in _ancestry(record, scope)
    ]
    for name, hint in ancestry[-1][0].items():
        written_in = next(inner for hints, inner in ancestry if hints.get(name) == hint)
        # Read the qualifiers too, because __required_keys__ misses those in a string annotation.
        qualifiers = _unqualified(hint, written_in)[1]
        is_required = name in record.__required_keys__ or typing.Required in qualifiers
        yield Parameter(
            name=name,
            type=_value_type(hint, written_in),
            is_required=is_required and typing.NotRequired not in qualifiers,
            help=help_texts.get(name, ""),
        )


def _fields(record: Any, scope: _Scope) -> Iterator[Parameter]:
    """Yield the fields of a dataclass that its constructor takes."""
    help_texts, ancestry = _parameter_help(record), list(_ancestry(record, scope))
    stored, taken = dataclasses.fields(record), call_signature(record).parameters
    for name, field in record.__dataclass_fields__.items():
        default = field.default
        if field not in stored:
            # An instance forgets an InitVar, so its value would be lost when a schedule is saved.
            if name in taken and default is dataclasses.MISSING:
                yield Parameter(name=name, type=ValueType(problem=_INIT_VAR), is_required=True)
            continue
        if not field.init:
            continue
        if field.default_factory is not dataclasses.MISSING:
            default = field.default_factory()
        owner, written_in = next(
            each for each in ancestry if each[0].__dataclass_fields__.get(name) is field
        )
        value_type = _value_type(_shadowed_text(owner, name) or field.type, written_in)
        yield _parameter(name, value_type, default, help_texts.get(name, ""))


def _shadowed_text(record: Any, field: str) -> str:
    """Return a field's annotation as text if it names a field or method, and otherwise "".

    After ``date: date = None``, Python reads ``date`` in any annotation as the field's default.
    """
    try:
        text = get_annotations(record, format=Format.STRING)[field]
        names = {node.id for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Name)}
    except Exception:  # noqa: BLE001 - not every expression can be written as text
        return ""
    is_shadowed = any(
        name in record.__dataclass_fields__ or hasattr(type(vars(record).get(name)), "__get__")
        for name in names
    )
    return text if is_shadowed else ""


def _parameter_help(function: Callable[..., object]) -> dict[str, str]:
    """Return help texts by parameter name from the docstring's ``Args:`` section."""
    lines = iter((inspect.getdoc(function) or "").splitlines())
    if not any(_ARGS_HEADING.match(line) for line in lines):
        return {}
    help_texts: dict[str, str] = {}
    name, entry_indent = "", 0
    for line in lines:
        indent, text = len(line) - len(line.lstrip()), line.strip()
        if not text:
            continue
        if indent == 0:
            break
        entry = _ARGS_ENTRY.match(text)
        if entry and (not name or indent <= entry_indent):
            name, entry_indent = entry[1], indent
            help_texts[name] = entry[2]
        elif name:
            help_texts[name] = f"{help_texts[name]} {text}".strip()
    return help_texts
