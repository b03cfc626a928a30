"""Carries calls over into a new state of their channel, after an asynchronous exception has damaged the old one.

An exception such as KeyboardInterrupt can leave the channel between any two lines. So nothing is read from its
collections. What a call says about itself is enough: it gets its ID before it is sent, and a write that has a session
is applied once however often it is sent with that ID.

The *channel* is the client's state machine for calls. Its *backlog* has the calls that wait to be sent (`outbox`) and
the finished ones. A write is `in_doubt` if an earlier attempt may have been applied. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvorum import errors
from kvorum.core.backlog import Backlog
from kvorum.core.call import Call
from kvorum.core.session import Session
from kvorum.core.stream_calls import ended_early

INTERRUPTED = "an exception has interrupted the client"


def carry_over(calls: Iterable[Call], session: Session, backlog: Backlog) -> None:
    """Put each call into an empty backlog, and rebuild the session's list of unfinished writes.

    A call waits to be sent if it was never sent, is a read, or is a write in a session. A streamed range that has
    begun, and any other write, ends with an error. Finished calls stay finished.
    """
    session.writes.clear()
    # In the order of their IDs, which `session.writes` must have. The calls that were never sent come last.
    for call in sorted(calls, key=lambda call: (not call.id, call.id)):
        if call.finished:
            backlog.finished.append(call)
        elif call.stream is not None and (call.id or not call.idempotent):
            backlog.finish(call, ended_early(INTERRUPTED))
        elif call.idempotent or not call.id:
            call.session = b""
            backlog.outbox.append(call)
        elif call.session:
            call.in_doubt = True
            call.renewed = False
            if call.session == session.id:
                session.writes.append(call)
            backlog.outbox.append(call)
        else:
            backlog.finish(call, errors.ConnectionLost())
