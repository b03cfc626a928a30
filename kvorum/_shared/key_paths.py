"""Checks the path of a key file before any error can repeat it, because the key itself may stand in its place.

Secret keys have many forms: Z85, PEM, base64, the whole text of a file. So they are not recognized. Instead, a value
that names no file is repeated only if it has a form that no key has.
"""

from __future__ import annotations

import os
import re

_HARMLESS = re.compile(r"[\w./-]{1,31}|[\w./@~-]+\.[a-z_]+")
"""A plain name that is shorter than any key, or that has a suffix such as ".pem"."""


def check_key_path(argument: str, path: str | os.PathLike[str], data_argument: str = "") -> None:
    """Raise an error that names `argument`, unless messages may repeat `path`.

    It does not check that the file is usable, or that a harmless name exists. Opening the file shows that.
    `data_argument` is the argument that takes the key itself, if there is one.

    Raises:
      ValueError: `path` is empty, as an unset variable leaves it.
      OSError: `path` names no file, and could be a key. Neither the error nor its context contains it.
    """
    text = os.fsdecode(path)
    if not text:
        raise ValueError(f"{argument} is empty: give the path of a file, or omit it")
    if _HARMLESS.fullmatch(text):
        return
    try:
        os.stat(text)
    except OSError as error:
        number = error.errno
        reason = error.strerror
    else:
        return
    advice = "It takes the name of a file, not the key itself"
    if data_argument:
        advice += f", for which there is {data_argument}"
    raise OSError(number, f"{argument}: {reason}. {advice}. The value is not shown, because it could be a key")
