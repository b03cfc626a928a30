"""Lists the parts of kvorum's interface that can be seen without a running node, one fact on each line.

Lines about Python names have these forms:

    kvorum:Client.close()                   a function, a method or a constructor
    kvorum.aio:Client.close() coroutine     also `generator` and `async generator`, as `inspect` tells them apart
    kvorum.aio:Client.get(key) async        a plain function that returns a coroutine
    kvorum.recipes:Lock.held property
    kvorum:Client.timeout                   an attribute, a constant, or a class that only kvorum instantiates
    kvorum.wire:Method.PUT = 2
    kvorum.errors:NoSpace is a Refused
"""

from __future__ import annotations

import argparse
import dis
import enum
import functools
import importlib
import inspect
import pkgutil
import re
import typing
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import ModuleType

import click
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto

import kvorum
from cluster.cli import main as server_cli
from cluster.config.settings import SETTINGS
from cluster.deploy import inventory
from cluster.gateway.http import json_gateway
from cluster.gateway.methods import methods
from kvorum import etcd_pb2, wire
from kvorum.ctl.main import cli
from tests.system.harness.cluster import ROOT

_NOT_INSTANTIATED = {"Call", "Events", "Hold", "Instance", "Lease", "Pending", "Responses"}
"""Programs get objects of these classes from methods, so the constructors are private."""
_SPECIAL = re.compile(r"__(a?enter|a?exit|a?iter|a?next|len|getitem|contains|bool|eq|ne|lt|gt)__")


def modules() -> list[ModuleType]:
    """All modules of the package kvorum."""
    names = ["kvorum", *(found.name for found in pkgutil.walk_packages(kvorum.__path__, "kvorum."))]
    return [importlib.import_module(name) for name in names]


def public_names() -> list[str]:
    """The public names, as module:name."""
    return [f"{module.__name__}:{name}" for module in modules() for name in vars(module).get("__all__", ())]


def python(names: Iterable[str], *, repeat: bool = False) -> set[str]:
    """The facts about those of `names` that exist.

    The members of a class are listed once: not again for another name of it, nor for a subclass. `repeat` lists them
    everywhere, and every base class by each of its names.
    """
    things = {}
    for name in sorted(names, key=lambda name: (name.count("."), name)):
        try:
            things[name] = pkgutil.resolve_name(name)
        except ImportError, AttributeError:
            continue  # the caller finds that its lines are missing
    classes = defaultdict(set)
    for name, thing in things.items():
        if inspect.isclass(thing):
            classes[thing].add(name.partition(":")[2])
    lines, listed = set(), set()
    for name, thing in things.items():
        lines.update(_facts(name, thing))
        if inspect.isclass(thing) and (repeat or thing not in listed):
            listed.add(thing)
            lines.update(_class_facts(name, thing, classes, repeat))
    return lines


def _facts(name: str, thing: object) -> Iterator[str]:
    if isinstance(thing, enum.Enum):
        yield f"{name} = {thing.value!r}"
    elif (
        not callable(thing)
        or typing.get_origin(thing)
        or (inspect.isclass(thing) and not _has_public_constructor(thing))
    ):
        yield f"{name}{_kind(thing)}"
    else:
        yield f"{name}{_signature(thing)}{_kind(thing)}"


def _kind(thing: object) -> str:
    """The end of its line. Frameworks inspect a function to decide whether to await it, iterate it or only call it."""
    kinds = {
        " property": isinstance(thing, property | functools.cached_property),
        " coroutine": inspect.iscoroutinefunction(thing),
        " generator": inspect.isgeneratorfunction(thing),
        " async generator": inspect.isasyncgenfunction(thing),
        " async": _annotations(thing).get("return", "").startswith("Coroutine"),
    }
    return next(filter(kinds.get, kinds), "")


def _has_public_constructor(cls: type) -> bool:
    if cls.__name__ in _NOT_INSTANTIATED or issubclass(cls, enum.Enum) or typing.Protocol in cls.__bases__:
        return False
    return inspect.isfunction(cls.__init__) or hasattr(cls, "_fields")


def _annotations(thing: object) -> dict[str, str]:
    return {name: str(text) for name, text in getattr(thing, "__annotations__", {}).items()}


def _signature(function: typing.Any) -> str:
    """Without `self` and annotations. The keys of `**options: Unpack[...]` are keyword-only parameters."""
    parameters = []
    for parameter in inspect.signature(function).parameters.values():
        if options := re.fullmatch(r"Unpack\[(\w+)\]", str(parameter.annotation)):
            # The clients import kvorum.undo lazily, so its names are not among their globals.
            names = inspect.unwrap(function).__globals__
            kind = names.get(options[1]) or getattr(importlib.import_module("kvorum.undo"), options[1])
            keys = kind.__annotations__
            parameters += [inspect.Parameter(key, parameter.KEYWORD_ONLY, default=...) for key in sorted(keys)]
        elif parameter.name != "self":
            parameters.append(parameter.replace(annotation=parameter.empty))
    return str(inspect.Signature(parameters)).replace("=Ellipsis", "=...")


def _class_facts(name: str, cls: type, public: dict[type, set[str]], repeat: bool) -> Iterator[str]:
    for base in cls.__mro__[1:]:
        if repeat or base in public or (base.__module__ in ("builtins", "collections.abc") and base is not object):
            aliases = public.get(base, ()) if repeat else ()
            yield from (f"{name} is a {one}" for one in (base.__name__, *aliases))
    if hasattr(cls, "_fields"):
        yield f"{name}._fields = {cls._fields}"  # programs unpack tuples
    if typing.is_typeddict(cls):
        yield from (f"{name}.{key}" for key in cls.__annotations__)
    inherited = {owner for base in cls.__mro__[1:] if base in public and not repeat for owner in base.__mro__}
    for owner in cls.__mro__:
        if not owner.__module__.startswith("kvorum") or owner in inherited:
            continue
        for member in {*vars(owner), *_instance_attributes(owner)}:
            if _SPECIAL.fullmatch(member):
                yield f"{name}.{member}{_kind(getattr(cls, member))}"
            elif not member.startswith("_"):
                yield from _facts(f"{name}.{member}", getattr(cls, member, None))


def _instance_attributes(cls: type) -> list[str]:
    constructor = vars(cls).get("__init__")
    code = dis.get_instructions(inspect.unwrap(constructor)) if inspect.isfunction(constructor) else ()
    return [instruction.argval for instruction in code if instruction.opname == "STORE_ATTR"]


def commands() -> set[str]:
    """Commands, flags, environment variables and the keys of the configuration file."""
    lines = {*_argparse("kvorum", server_cli._parser())}
    lines.update(_click("kvorumctl", cli))
    for setting in SETTINGS:
        lines.add(f"key {setting.name} = {setting.default!r}")
        lines.add(f"variable {setting.variable} sets {setting.name}")
    for module in modules():
        if 'if __name__ == "__main__":' in Path(str(module.__file__)).read_text():
            lines.add(f"python -m {module.__name__}")
    return lines


def _argparse(command: str, parser: argparse.ArgumentParser) -> Iterator[str]:
    required = []
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, below in action.choices.items():
                yield from _argparse(f"{command} {name}", below)
            continue
        if action.required:
            required.append(action.option_strings[0] if action.option_strings else "ARGUMENT")
        for flag in action.option_strings:
            yield from _flag(f"{command} {flag}", bare=action.nargs in (0, "?"), value=action.nargs != 0)
            if action.default and action.default != argparse.SUPPRESS:
                yield f"{command} {flag} defaults to {action.default}"
    yield " ".join((command, *required))


def _click(command: str, parser: click.Command) -> Iterator[str]:
    required = []
    for parameter in parser.params:
        if parameter.required:
            required.append(parameter.opts[0] if isinstance(parameter, click.Option) else "ARGUMENT")
        if not isinstance(parameter, click.Option) or _is_refused(parameter):
            continue
        if parameter.hidden and not parameter.expose_value:
            continue  # a global flag, repeated for each command
        for flag in (*parameter.opts, *parameter.secondary_opts):
            yield from _flag(f"{command} {flag}", bare=parameter.is_flag, value=not parameter.is_flag)
        flag = parameter.opts[0]
        if isinstance(parameter.default, str | int | float) and parameter.default:
            yield f"{command} {flag} defaults to {parameter.default}"
        yield from (f"{command} {flag} accepts {choice}" for choice in getattr(parameter.type, "choices", ()))
        variables = [parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar or ()
        yield from (f"{command} {flag} is also {variable}" for variable in variables)
    yield " ".join((command, *required))
    for name, below in getattr(parser, "commands", {}).items():
        yield from _click(f"{command} {name}", below)


def _is_refused(option: click.Option) -> bool:
    """Whether this is a flag of etcdctl that kvorumctl knows only to explain that it lacks it."""
    return getattr(option.callback, "__module__", "") == "kvorum.ctl.base.unsupported_flags"


def _flag(name: str, *, bare: bool, value: bool) -> list[str]:
    return [name] * bare + [f"{name} VALUE"] * value


def protocol() -> set[str]:
    """The methods of the native protocol and of gRPC, and the messages of kvorum.etcd_pb2."""
    lines = {f"grpc {method.path}" for method in methods()}
    for method, shape in wire.METHODS.items():
        lines.add(f"native {method.name} = {method.value}: {shape.request.__name__} -> {shape.response.__name__}")
    messages = [*etcd_pb2.DESCRIPTOR.message_types_by_name.values()]
    enums = [*etcd_pb2.DESCRIPTOR.enum_types_by_name.values()]
    for message in messages:
        messages += message.nested_types
        enums += message.enum_types
        lines.add(f"message {_unqualified(message)}")
        for field in _fields(message):
            lines.add(f"message {_unqualified(message)}.{field}")
    lines.update(f"enum {_unqualified(one)}.{value.name} = {value.number}" for one in enums for value in one.values)
    return lines


def _fields(message: typing.Any) -> Iterator[str]:
    proto = DescriptorProto()
    message.CopyToProto(proto)
    for field in proto.field:
        scalar = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
        repeated = "repeated " * (field.label == field.LABEL_REPEATED)
        yield f"{field.name} = {field.number}: {repeated}{field.type_name.rpartition('.')[2] or scalar}"


def _unqualified(descriptor: typing.Any) -> str:
    return descriptor.full_name.removeprefix(f"{descriptor.file.package}.")


def playbook() -> set[str]:
    """The playbooks, the inventory's groups and variables, and the variables of `make deploy`."""
    script = (ROOT / "ops/deploy.sh").read_text()
    (recipe,) = re.findall(r"^deploy:.*\n((?:\t.*\n)+)", (ROOT / "Makefile").read_text(), re.M)
    lists = ("names = ", "recoveries = ", "of_recoveries = ", "dry_runs = ")
    lines = "".join(line for line in script.splitlines() if "os.environ" in line or line.startswith(lists))
    passed_on = " ".join(re.findall(r'"([A-Z_ ]+)"', lines)).split()
    collection = dict(re.findall(r"^(namespace|name): (\w+)$", (ROOT / "ops/ansible/galaxy.yml").read_text(), re.M))
    groups = (inventory.MEMBERS, inventory.MONITORING, inventory.ETCD)
    return {
        *(
            "playbook {namespace}.{name}.".format(**collection) + path.stem
            for path in ROOT.glob("ops/ansible/playbooks/*.yml")
        ),
        *(f"group {name}" for name in groups),
        *(f"variable {name}" for name in (*inventory.OF_CLUSTER, *inventory.OF_HOST)),
        *(f"make deploy {name}=" for name in (*passed_on, *re.findall(r"\$[$(](INVENTORY|ARGS)\b", recipe))),
    }


def json_paths() -> set[str]:
    """The paths of the JSON API that the server declares. tests/releases/probing.py tries them."""
    return set(json_gateway.PATHS)


def lists() -> dict[str, set[str]]:
    """All lists of this module, by the names of their files."""
    return {"python": python(public_names()), "commands": commands(), "protocol": protocol(), "playbook": playbook()}
