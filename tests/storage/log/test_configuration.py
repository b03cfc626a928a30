"""The bytes of a configuration: what a leader writes comes back, and nothing else is taken for one."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from storage.log.configuration import Configuration, MalformedConfiguration, decode, encode, is_valid

ids = st.sets(st.integers(1, (1 << 64) - 1) | st.integers(1, 9), max_size=5)


@st.composite
def configurations(draw: st.DrawFn) -> Configuration:
    voters = draw(ids.filter(bool))
    outgoing = draw(ids)
    learners = draw(ids) - voters - outgoing
    next = {id for id in outgoing - voters if draw(st.booleans())}
    lists = (tuple(sorted(one)) for one in (voters, outgoing, learners, next))
    return Configuration(*lists, auto_leave=bool(outgoing) and draw(st.booleans()))


@settings(derandomize=True, deadline=None)
@given(configurations(), st.binary(max_size=20))
def test_a_configuration_comes_back_with_its_context(configuration: Configuration, context: bytes) -> None:
    assert is_valid(configuration)
    data = encode(configuration, context)
    assert decode(data) == (configuration, context)
    for length in range(len(data) - len(context)):
        with pytest.raises(MalformedConfiguration):
            decode(data[:length])


@pytest.mark.integration
@settings(derandomize=True, deadline=None, max_examples=500)
@given(configurations(), st.data())
def test_broken_bytes_are_refused_or_are_a_configuration(configuration: Configuration, data: st.DataObject) -> None:
    """A peer may send anything; what is taken encodes to the same bytes."""
    frame = bytearray(encode(configuration))
    frame[data.draw(st.integers(0, len(frame) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        decoded = decode(bytes(frame))
    except MalformedConfiguration:
        return
    assert encode(*decoded) == bytes(frame)


@pytest.mark.parametrize(
    "wrong",
    [
        Configuration(),
        Configuration((0, 1)),
        Configuration((2, 1)),
        Configuration((1, 1)),
        Configuration((1,), learners=(1,)),
        Configuration((1,), (2,), learners=(2,)),
        Configuration((1,), (2,), learners_next=(3,)),
        Configuration((1,), (1, 2), learners_next=(1,)),
        Configuration((1,), learners_next=(2,)),
        Configuration((1,), auto_leave=True),
    ],
)
def test_what_no_cluster_can_have_is_refused(wrong: Configuration) -> None:
    with pytest.raises(MalformedConfiguration):
        decode(encode(wrong))
