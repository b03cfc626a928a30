"""Makes help() show a client's generated methods as if they were written by hand. Pure."""

from __future__ import annotations

import functools
import inspect
from typing import Any


def describe(method: Any, build: Any, returns: str = "{}") -> None:
    """Give a client's method the name, the signature and the docstring of the function that builds its request.

    The method has `self` as its first parameter, and returns the response, not the Request. `returns` is its return
    annotation, with {} for the response's type.
    """
    functools.update_wrapper(method, build)
    result = returns.format(build.__annotations__["return"].removeprefix("Request[").removesuffix("]"))
    this = inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)
    parameters = inspect.signature(build).parameters.values()
    method.__annotations__ = {**build.__annotations__, "return": result}
    method.__signature__ = inspect.Signature([this, *parameters], return_annotation=result)
