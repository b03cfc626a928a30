"""The view of Kubernetes' protobuf. A real API server has written the files in kubernetes_values/."""

import random
from pathlib import Path

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.ctl.values import kubernetes, view
from kvorum.ctl.values.difference import difference

VALUES = {path.stem: path.read_bytes() for path in (Path(__file__).parent / "kubernetes_values").iterdir()}


def field_one(content):
    return pb.KeyValue(key=content).SerializeToString()


@pytest.mark.parametrize(("name", "title"), [("pod", "Pod shop/web-0 (v1)"), ("namespace", "Namespace shop (v1)")])
def test_the_beginning_of_a_value_gives_its_kind_and_name(name, title):
    assert view.preview(VALUES[name][:124]) == view.shown(VALUES[name]).lines[0] == title


def test_a_cut_name_is_marked():
    assert view.preview(VALUES["pod"].partition(b"-0")[0]) == "Pod web… (v1)"


def test_text_bytes_and_negative_numbers():
    lines = view.shown(VALUES["configmap"] + b"\x28" + b"\xff" * 9 + b"\x01").lines
    assert {r'    2: "[db]\n"', r'       "host=db-1\n"', '    2: "Zürich"', "    2: <ff 00 fe>", "5: -1"} <= set(lines)


def test_a_difference_has_the_changed_fields():
    rows = difference(VALUES["pod"], VALUES["pod-updated"])
    assert [row.text.strip() for row in rows if row.kind == "added"] == ["7: 2", '2: "nginx:1.28"']


@pytest.mark.parametrize(
    "end",
    [b"\x0a\x05a", b"\x0f", b"\x08\x01" * kubernetes.LINES_MAX, field_one(b"a" * kubernetes.BYTES_MAX)],
    ids=["cut", "wire type", "lines", "bytes"],
)
def test_a_damaged_or_large_value_stays_hexadecimal(end):
    assert view.shown(VALUES["pod"] + end).kind == "binary"


def test_deep_messages_stay_hexadecimal():
    nested = b"x"
    for _ in range(2000):
        nested = field_one(nested)
    assert "\n" + "  " * kubernetes.DEPTH_MAX + "1: <0a " in kubernetes.tree(VALUES["pod"] + nested)


def test_any_changed_byte_is_printable_and_visible():
    chance = random.Random(1)
    original = VALUES["configmap"]
    for index, byte in enumerate(original):
        value = original[:index] + bytes([byte ^ chance.randrange(1, 256)]) + original[index + 1 :]
        assert "".join([*view.shown(value).lines, view.preview(value), view.preview(value[:index])]).isprintable()
        assert any(row.kind in ("added", "removed") for row in difference(original, value))
