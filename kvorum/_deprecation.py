"""Keeps the old names of renamed attributes, arguments and modules working. docs/reference/python.md lists them.

Each use gives a DeprecationWarning that names the replacement. The warning is attributed to the first frame outside
kvorum, so it shows the line that must change. As in the standard library, that frame is importlib's for a module that
is loaded by importlib.import_module(), so tools that walk through all modules print no warnings.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import sys
import traceback
import warnings
from collections.abc import Callable, Mapping
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def warn(old: str, new: str) -> None:
    _warn_caller(f"{old} is deprecated; use {new}", DeprecationWarning)


def ignored(argument: str, reason: str) -> None:
    """Emit a UserWarning that `argument` has no effect. Raising would break programs that an earlier release ran."""
    _warn_caller(f"{argument} has no effect {reason}", UserWarning)


def _warn_caller(text: str, category: type[Warning]) -> None:
    """Emit a warning that is attributed to the first stack frame outside kvorum."""
    level = 1
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code.co_filename.startswith("<frozen importlib"):
            continue  # `stacklevel` does not count these
        if frame.f_globals.get("__name__", "").partition(".")[0] != "kvorum":
            break
        level += 1
    warnings.warn(text, category, stacklevel=level)


def renamed_attribute(owner: str, old: str, new: str) -> Any:
    """A property `old` that reads and writes the attribute `new` of an instance of the class `owner`."""

    def read(self: object) -> object:
        warn(f"{owner}.{old}", f"{owner}.{new}")
        return getattr(self, new)

    def write(self: object, value: object) -> None:
        warn(f"{owner}.{old}", f"{owner}.{new}")
        setattr(self, new, value)

    return property(read, write, doc=f"Deprecated: use `{new}`.")


def renamed_argument(old: str, new: str) -> Callable[[F], F]:
    """Decorate a function so that it also accepts its argument `new` by the keyword `old`."""

    def decorate(function: F) -> F:
        name = function.__name__

        @functools.wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            if old in kwargs:
                if new in kwargs:
                    raise TypeError(f"{name}() got both {new!r} and its deprecated name {old!r}")
                warn(f"{name}({old}=)", f"{name}({new}=)")
                kwargs[new] = kwargs.pop(old)
            return function(*args, **kwargs)

        signature = inspect.signature(function)
        if (parameter := signature.parameters[new]).kind is parameter.KEYWORD_ONLY:  # for callers that inspect it
            parameters = [*signature.parameters.values(), parameter.replace(name=old)]
            vars(call)["__signature__"] = signature.replace(parameters=parameters)
        else:
            vars(call)["renamed_arguments"] = {old: new}  # a signature cannot have two names for one position
        return cast(F, call)

    return decorate


class _NotGiven:
    def __repr__(self) -> str:
        return "False"


NOT_GIVEN = cast(bool, _NotGiven())
"""The default of a deprecated boolean argument. It means False, but is distinct from an explicit False."""


def moved_names(module: str, places: Mapping[str, str]) -> Callable[[str], Any]:
    """A `__getattr__` for `module`. `places` maps each moved name to the module that now defines it."""

    def find(name: str) -> Any:
        if name not in places:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        warn(f"{module}.{name}", f"{places[name]}.{name}")
        return getattr(importlib.import_module(places[name]), name)

    return find
