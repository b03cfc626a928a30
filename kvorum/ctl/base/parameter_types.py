"""The types of arguments and flags, which read a word as etcdctl does."""

from __future__ import annotations

import os
from typing import Any

import click

from kvorum._shared import durations
from kvorum.ctl.base import go_format


class Bytes(click.ParamType[bytes]):
    """A key or a value, as the bytes that the user typed."""

    name = "text"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> bytes:
        return value if isinstance(value, bytes) else os.fsencode(str(value))


class Revision(click.ParamType[int]):
    """A revision or a number of keys: from 0 to 2^63 - 1. As for etcdctl, 0x10 is 16 and 010 is 8."""

    name = "integer"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            number = go_format.integer(str(value), 0)
        except ValueError:
            number = -1
        if not 0 <= number < 2**63:
            self.fail(f"{value!r} is not a number from 0 to 2^63 - 1", param, ctx)
        return number


class Duration(click.ParamType[float]):
    """A positive duration in seconds, in Go's syntax or as people write it: 1m30s, 30days."""

    name = "duration"

    def __init__(self, *, zero: bool = False) -> None:
        self._allows_zero = zero

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        try:
            found = durations.seconds(str(value))
        except durations.NoDuration:
            self.fail(f"{value!r} is not a duration like 5s, 250ms or 1m30s", param, ctx)
        except ValueError as error:
            self.fail(f"{value!r} {error}", param, ctx)
        if found < 0 or not (found or self._allows_zero):
            self.fail(f"{value!r} is not positive", param, ctx)
        return found


class Endpoints(click.ParamType[list[str]]):
    name = "endpoints"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> list[str]:
        if isinstance(value, list):
            return value
        endpoints = [text.strip() for text in str(value).split(",") if text.strip()]
        if not endpoints:
            self.fail(f"{value!r} names no endpoint", param, ctx)
        return endpoints
