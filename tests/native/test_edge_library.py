"""The edge runs on nghttp2 1.43, the version of RHEL 9 and Ubuntu 22.04, so it has some checks of headers itself."""

from __future__ import annotations

import re
import string
import subprocess

import h2.events
import hpack
import pytest

from native import _edge

from .edges import Peer, frame, framed, stepped

OLD_FUNCTIONS = """
    check_header_name check_header_value option_del option_new option_set_no_auto_ping_ack
    option_set_no_auto_window_update option_set_no_closed_streams option_set_no_http_messaging session_callbacks_del
    session_callbacks_new session_callbacks_set_on_begin_headers_callback
    session_callbacks_set_on_data_chunk_recv_callback session_callbacks_set_on_frame_recv_callback
    session_callbacks_set_on_frame_send_callback session_callbacks_set_on_header_callback
    session_callbacks_set_on_invalid_frame_recv_callback session_callbacks_set_on_stream_close_callback
    session_callbacks_set_send_data_callback session_consume_connection session_del session_get_last_proc_stream_id
    session_get_local_settings session_get_outbound_queue_size session_get_remote_window_size
    session_get_stream_effective_local_window_size session_get_stream_effective_recv_data_length
    session_get_stream_user_data session_mem_recv session_mem_send session_resume_data session_server_new3
    session_set_local_window_size session_set_stream_user_data session_want_read session_want_write submit_goaway
    submit_ping submit_response submit_rst_stream submit_settings submit_shutdown_notice submit_trailer
    submit_window_update
"""
"""Add a function only if 1.43 has it. Declare a newer one as a weak symbol."""

TOKEN = set((string.ascii_letters + string.digits + "!#$%&'*+-.^_`|~").encode())
VISIBLE = set(range(0x21, 0x100)) - {0x7F}


def test_the_edge_needs_no_newer_function() -> None:
    symbols = subprocess.run(["nm", "-D", _edge.__file__], capture_output=True, text=True, check=True).stdout
    assert set(re.findall(r" U nghttp2_(\w+)", symbols)) == set(OLD_FUNCTIONS.split())


def is_malformed(peer: Peer, name: bytes, value: bytes) -> bool:
    """Whether a request with this value of a pseudo-header is reset instead of answered."""
    head = {b":method": b"POST", b":scheme": b"http", b":path": b"/test.Echo/Echo", name: value}
    stream = peer.open()
    peer.h2.data_to_send()  # `head` is sent instead
    block = hpack.Encoder().encode([*head.items(), (b"content-type", b"application/grpc")])
    peer.send(frame(1, 4, stream, block) + frame(0, 1, stream, framed(b"x")))
    peer.until(lambda: peer.of(h2.events.StreamReset, stream) + peer.of(h2.events.StreamEnded, stream))
    was_answered = bool(peer.of(h2.events.ResponseReceived, stream))
    peer.seen.clear()
    return not was_answered


@pytest.mark.parametrize(
    ("name", "pattern", "allowed"),
    [
        (b":method", b"%c", TOKEN),
        (b":method", b"A%cB", TOKEN),
        (b":path", b"/a%cb", VISIBLE),
        (b":authority", b"a%cb", VISIBLE | set(b" \t")),
        (b":authority", b"%cb", VISIBLE),
        (b":authority", b"a%c", VISIBLE),
    ],
)
def test_each_byte_is_judged_as_in_rfc_9110(name: bytes, pattern: bytes, allowed: set[int]) -> None:
    with stepped() as (to, answering):
        peer = Peer(to, answering)
        assert {byte for byte in range(256) if not is_malformed(peer, name, pattern % byte)} == allowed
        assert is_malformed(peer, name, b"") == (name != b":authority")
        peer.close()
