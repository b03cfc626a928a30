"""An export and an import give the same bytes, and other programs read an export as the same text."""

import json
import random

import pytest
import yaml

from kvorum.ctl.files import reading, writing, yaml_tree
from kvorum.ctl.files.tree import FileError

WORDS = [
    *"\n\n\n\r\t  \"'\\/:#-?,[]{}&*!|>%@`~=\0\x1b\x7f\x85\xa0\u2028\u202e\ufeff\uffffaé字😀",
    *("no", "null", "1.10", "0123", "2026-12-31", "<<", "---", "...", ": ", " #", "\r\n", "# end", "header", "kvs"),
    *("$base64", "$base64:", "!!binary ", "//", "/*", "x" * 1100, "word"),
]


def any_bytes(rng):
    if rng.random() < 0.1:
        return rng.randbytes(rng.randrange(6))
    words = rng.choice([WORDS, WORDS, ["\n", "\n", " ", "\t", "a", "#", "# end"], ["a", " ", ":", "/", "-", "é"]])
    return "".join(rng.choices(words, k=rng.randrange(7))).encode()


def exported(format, values):
    return "".join(writing.FORMATS[format](sorted(values.items())))


@pytest.mark.parametrize("format", writing.FORMATS)
@pytest.mark.parametrize("seed", range(3))
def test_any_keys_and_values_come_back(format, seed, monkeypatch):
    if seed == 2:
        monkeypatch.setattr(yaml_tree, "_LOADER", yaml.SafeLoader)  # as without libyaml
    rng = random.Random(seed)
    for _ in range(200):
        values = {any_bytes(rng): any_bytes(rng) for _ in range(rng.randrange(8))}
        text = exported(format, values)
        assert text.replace("\n", "").replace("\t", "").isprintable()
        saved = text.replace("\n", rng.choice(["\n", "\r\n"])).encode(rng.choice(["utf-8", "utf-8-sig", "utf-16"]))
        assert reading.read(saved, b"p/").values == {b"p/" + key: value for key, value in values.items()}, text


@pytest.mark.parametrize(("format", "load"), [("json", json.loads), ("yaml", yaml.safe_load)])
def test_another_parser_reads_the_same_text(format, load):
    rng = random.Random(0)
    texts = [text for text in ("".join(rng.choices(WORDS, k=rng.randrange(4))) for _ in range(400)) if "$" not in text]
    values = dict(zip(texts, reversed(texts), strict=True))
    assert load(exported(format, {key.encode(): value.encode() for key, value in values.items()})) == values


@pytest.mark.parametrize("format", writing.FORMATS)
def test_an_export_that_is_cut_anywhere_is_refused(format):
    whole = exported(format, {b"a": b"1", b"b": "line\né\n".encode(), b"c": b"\xff", b"d": b"text"}).encode()
    for size in range(len(whole) - 1):
        with pytest.raises(FileError):
            reading.read(whole[:size], b"")


def test_yaml_is_legible():
    values = {b"make": b"all:\n\techo hi \n", b"on": b"no", b"url": b"http://a:1/b", b"win": b"a\r\n b\r\n"}
    assert exported("yaml", values).splitlines()[1:] == [
        *("make: |", "  all:", "  \techo hi "),
        *('"on": "no"', "url: http://a:1/b"),
        *('win: "a\\r\\n\\', "  \\ b\\r\\n\\", '  "'),
        "# end",
    ]
