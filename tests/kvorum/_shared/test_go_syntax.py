"""Go's integers, as the node's settings and kvorumctl's flags read them."""

import pytest

from cluster.config import values
from cluster.config.settings import ConfigError
from kvorum.ctl.base import go_format


@pytest.mark.parametrize(
    ("text", "number"), [("0", 0), ("-16", -16), ("0x10", 16), ("0o20", 16), ("020", 16), ("0b1_0", 2), ("1_000", 1000)]
)
def test_the_prefix_chooses_the_base(text, number):
    assert values.number("setting", lambda _: text) == number
    assert go_format.integer(text, 0) == number


@pytest.mark.parametrize("text", ["", "09", "0x", "1_", "1.0", "\N{ARABIC-INDIC DIGIT ONE}"])
def test_what_go_refuses_is_refused(text):
    with pytest.raises(ConfigError, match="expected a whole number"):
        values.number("setting", lambda _: text)
    with pytest.raises(ValueError, match="invalid syntax"):
        go_format.integer(text, 0)


def test_only_a_setting_may_exceed_the_signed_range():
    assert values.number("setting", lambda _: str(2**64 - 1)) == 2**64 - 1
    with pytest.raises(ValueError, match="out of range"):
        go_format.integer(str(2**63), 0)
