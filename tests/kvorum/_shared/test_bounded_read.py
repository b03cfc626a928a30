"""Reading a text file of limited size."""

import codecs
from io import BytesIO

import pytest

from kvorum._shared.bounded_read import read_text
from kvorum.ctl.base import passwords
from kvorum.ctl.base.errors import Failure

TEXT = " pä\rss \r\n"


@pytest.mark.parametrize(
    "content",
    [
        TEXT.encode(),
        codecs.BOM_UTF8 + TEXT.encode(),
        codecs.BOM_UTF16_LE + TEXT.encode("utf-16-le"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    ],
)
def test_only_the_byte_order_mark_is_dropped(content):
    assert read_text(BytesIO(content), len(content)) == TEXT


def test_a_file_over_the_limit_is_refused():
    with pytest.raises(ValueError, match=r"^larger than 3 bytes$"):
        read_text(BytesIO(b"four"), 3)


@pytest.mark.parametrize("content", ["pä".encode("latin-1"), "pä".encode("utf-16")[:-1], b"\xed\xa0\x80"])
def test_other_bytes_are_refused_without_being_shown(content):
    with pytest.raises(ValueError, match=r"^expected text in UTF-8$"):
        read_text(BytesIO(content), 100)


def test_utf_16_needs_no_byte_order_mark():
    assert read_text(BytesIO("pass".encode("utf-16-le")), 100) == "pass"


def test_kvorumctl_never_shortens_a_password_file(tmp_path):
    file = tmp_path / "password"
    file.write_text("secret" + "\n" * 70_000 + "more")
    with pytest.raises(Failure, match="larger than 65536 bytes"):
        passwords.from_file(str(file))
