"""Translates Go's command-line syntax, which etcd uses, for argparse.

    -name n1  --wal-dir -x  -v=2  --feature-gates A=true -feature-gates B=true  --
    --name=n1 --wal-dir=-x  --v=2 --feature-gates=A=true,B=true

In Go a flag has one dash or two, the word after a flag that needs a value is its value whatever it looks like, and
repeated --feature-gates flags accumulate. Unlike in Go, a boolean flag may be followed by its value as a separate word.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from cluster.config.settings import BY_NAME

_FLAG = re.compile(r"--?([a-z][a-z0-9.-]*)(?:=(.*))?", re.DOTALL)


def for_argparse(words: Sequence[str]) -> list[str]:
    """Translate the arguments of `kvorum node` from Go's syntax into argparse's.

    Words that are not flags stay as they are, for argparse to report.
    """
    rest = list(reversed(words))
    found = list[str]()
    gates = list[str]()
    while rest:
        word = rest.pop()
        flag = _FLAG.fullmatch(word)
        if flag is None or word == "-h":
            if rest or word != "--":  # a final "--" is dropped
                found.append(word)
            continue
        name, value = flag.groups()
        if value is None and rest and _is_value_of(name, rest[-1]):
            value = rest.pop()
        if name == "feature-gates" and value is not None:
            gates.append(value)
        else:
            found.append(f"--{name}" if value is None else f"--{name}={value}")
    return [*found, f"--feature-gates={','.join(gates)}"] if gates else found


def _is_value_of(name: str, word: str) -> bool:
    """Whether `word` is the value of the flag `name` before it."""
    if name in BY_NAME and not BY_NAME[name].boolean:
        return True
    return name not in ("help", "version") and word != "--" and not _FLAG.fullmatch(word)
