"""What the password prompts do with input that is no password."""

import getpass
import io
import sys

import pytest

from kvorum.ctl.base import passwords
from kvorum.ctl.base.errors import Exit, Failure

LATIN_1 = "é\n".encode("latin-1")


@pytest.fixture
def type_keys(monkeypatch):
    """A function that types bytes at the next prompts. A read at their end gets nothing, as after Ctrl-D."""

    def type_keys(keys):
        keyboard = io.TextIOWrapper(io.BytesIO(keys), encoding="utf-8")
        monkeypatch.setattr(sys, "stdin", keyboard)
        monkeypatch.setattr(keyboard, "isatty", lambda: True)
        monkeypatch.setattr(getpass, "getpass", input)  # which raises the same errors, but never opens /dev/tty

    return type_keys


@pytest.mark.parametrize(
    ("keys", "text"),
    [(b"", "empty password"), (b"secret\n", "given passwords are different"), (LATIN_1, "not text in UTF-8")],
)
def test_ctrl_d_or_another_encoding_sets_no_password(type_keys, keys, text):
    type_keys(keys)
    with pytest.raises(Failure, match=text) as failure:
        passwords.confirmed("ada")
    assert failure.value.code == Exit.BAD_ARGS


def test_ctrl_d_at_a_login_is_an_empty_password(type_keys, capsys):
    type_keys(b"")
    assert passwords.user("ada", "") == passwords.User("ada", "")
    assert "is empty" in capsys.readouterr().err


@pytest.mark.parametrize("errors", ["strict", "surrogateescape"])  # the locale decides which one Python uses
@pytest.mark.parametrize("read", [passwords.word, lambda: passwords.confirmed("ada")], ids=["word", "confirmed"])
def test_a_piped_password_in_another_encoding_is_refused(monkeypatch, errors, read):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(LATIN_1 * 2), encoding="utf-8", errors=errors))
    with pytest.raises(Failure, match="not text in UTF-8"):
        read()
