"""Which errors of the machine are final."""

import errno
import socket

import pytest

from cluster.runtime.exits import FINAL, exit_for_setting


@pytest.mark.parametrize(
    ("cause", "is_final"),
    [
        *(
            (OSError(number, ""), False)
            for number in (errno.EADDRNOTAVAIL, errno.EADDRINUSE, errno.ENOENT, errno.EROFS)
        ),
        (socket.gaierror(socket.EAI_NONAME, "no such interface"), False),
        (OSError(errno.EACCES, ""), True),
        (ValueError("no valid key"), True),
    ],
)
def test_only_what_cannot_pass_is_final(cause, is_final):
    error = OSError("a message for the operator")
    error.__cause__ = cause
    assert (exit_for_setting(error) in FINAL) == is_final
