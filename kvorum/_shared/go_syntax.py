"""Parses booleans and integers as Go does, for the flags of etcd and etcdctl. Pure."""

from __future__ import annotations

import re

BOOLEANS = dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True)
BOOLEANS |= dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False)
"""The spellings that strconv.ParseBool accepts, with their values."""

_DIGITS = {
    10: re.compile("[+-]?[0-9]+"),
    16: re.compile("[+-]?[0-9a-fA-F]+"),
    0: re.compile("[+-]?(0[xX](_?[0-9a-fA-F])+|0[bB](_?[01])+|0[oO](_?[0-7])+|(?P<octal>0(_?[0-7])*)|[1-9](_?[0-9])*)"),
}


def integer(text: str, base: int) -> int:
    """The number in strconv.ParseInt's syntax, of any size. Raises ValueError if `text` is not one.

    `base` is 10, 16 or 0. With 0, the prefix decides, and underscores may separate digits: 0x10 is 16, and 010 is 8.
    """
    match = _DIGITS[base].fullmatch(text)
    if match is None:
        raise ValueError("invalid syntax")
    return int(text, 8 if match.groupdict().get("octal") else base)
