"""The output of history, ls and du. Each page is printed when it arrives, also in JSON, so their memory does not
depend on the size of the result."""

from __future__ import annotations

import base64
import json
import sys

from kvorum._shared.cli import progress
from kvorum._shared.printable import printable
from kvorum.ctl.base import go_format
from kvorum.ctl.base.options import Settings


class PagedOutput:
    """Writes lines of text, or one JSON object that begins with the list `field`."""

    def __init__(self, settings: Settings, field: str) -> None:
        settings.printer().refuse("fields", "protobuf", "table")
        progress.keep_out_of_output()
        self.json = settings.write_out == "json"
        self._hex = settings.hex
        self._opening = f'{{"{field}":['
        self.items = 0

    def text(self, raw: bytes, limit: int | None = None) -> str:
        if self._hex:
            return go_format.hexed(raw[:limit]) + ("\\..." if raw[:limit] != raw else "")
        return printable(raw, limit)

    def line(self, text: str) -> None:
        sys.stdout.buffer.write(text.encode() + b"\n")

    def row(self, header: str, text: str) -> None:
        """Print a line of a table. Before the first one, print the header."""
        if not self.items:
            self.line(header)
        self.items += 1
        self.line(text)

    def item(self, value: object) -> None:
        """Print an element of the JSON list. Before the first one, open the object."""
        sys.stdout.buffer.write((("," if self.items else self._opening) + _dumps(value)).encode())
        self.items += 1

    def end(self, **fields: object) -> None:
        """Close the JSON list, and add the object's other fields."""
        self.line(f"{'' if self.items else self._opening}],{_dumps(fields)[1:]}")

    def note(self, text: str) -> None:
        sys.stdout.buffer.flush()
        print(f"Note: {text}", file=sys.stderr)


def _dumps(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def to_base64(raw: bytes) -> str:
    return base64.b64encode(raw).decode()
