"""Every row of the table of errors, and the backoffs (docs/internals/protocol.md, C28 and C29).

The rows and the delays are read from the page. `expected` is a model of the page's rules.
"""

from __future__ import annotations

import contextlib
import itertools
import re
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from kvorum import errors
from kvorum.wire import Method
from tests.bindings.driver import Client, Connect, Failed
from tests.bindings.programs import ROOT
from tests.bindings.routes import Route
from tests.bindings.scripted_nodes import DROP, Error, ScriptedNodes
from tests.timing import eventually, upper_bound

pytestmark = pytest.mark.routes("native")

PAGE = (ROOT / "docs/internals/protocol.md").read_text()
USER = {"user": "ada", "password": "secret"}
Report = tuple[str, int, str]
"""The class, code and text of an error."""


def _wire(error: type[errors.KvorumError]) -> Error:
    return Error(int(error.code), error.text)


NO_LEADER = _wire(errors.NoLeader)
NO_SESSION = _wire(errors.SessionNotFound)
OLD_REVISION = _wire(errors.AuthOldRevision)
INVALID_TOKEN = _wire(errors.InvalidAuthToken)
TIMED_OUT = _wire(errors.TimedOut)
TOO_MANY = _wire(errors.TooManyRequests)


def _classes() -> dict[Error, str]:
    """The class of each row of the table, and of an unknown text with each status."""
    section = PAGE.partition("\n## Errors\n")[2].partition("\n## ")[0]
    classes = {}
    for row in re.findall(r"^\| \d.*", section, re.MULTILINE):
        cells = re.fullmatch(r"\| (\d+)[ A-Z_]* \| `(.+)`(?: …)? \| (\w+) \|", row)
        assert cells, row
        classes[Error(int(cells[1]), cells[2])] = cells[3]
    assert classes[NO_LEADER] == "unavailable"
    for code in range(1, 17):
        is_refused = code in (3, 5, 6, 7, 9, 11, 12, 16)
        classes[Error(code, "unknown")] = "refused" if is_refused else "unavailable" if code == 8 else "ambiguous"
    return classes


CLASSES = _classes()


@pytest.fixture
def nodes() -> Iterator[ScriptedNodes]:
    with ScriptedNodes() as nodes:
        yield nodes


def report_of(client: Client, op: str, **fields: object) -> Report | None:
    try:
        client(op, key=b"k", value=b"v", **fields)
    except Failed as failed:
        return failed.kind, failed.code, failed.text
    return None


# ---- decisions


class Outcome(NamedTuple):
    """What a client does after an error. `report` is None if it resends the request, which then succeeds."""

    report: Report | None
    resends: bool
    fails_over: bool
    logs_in: bool
    opens_session: bool


def fails_over(error: Error) -> bool:
    return error.code == 14 and error.text != errors.Unhealthy.text


def expected(error: Error, request: str, has_user: bool) -> Outcome:
    kind = CLASSES[error]
    is_transient = fails_over(error) or error == TOO_MANY
    logs_in = has_user and error in (INVALID_TOKEN, OLD_REVISION)
    opens_session = request == "session" and error == NO_SESSION
    if logs_in or opens_session or error == OLD_REVISION:
        resends = True
    elif request == "no-session":
        resends = is_transient and kind == "unavailable"
    else:
        resends = is_transient and request != "recorded"
    report: Report | None = (kind, error.code, error.text)
    if resends:
        report = None
    elif request == "in-doubt" and error == NO_SESSION:
        report = ("ambiguous", errors.ResultNotKept.code, errors.ResultNotKept.text)
    elif request == "in-doubt" and kind != "ambiguous":
        report = ("ambiguous", 14, f"kvorum: the write may have been applied, and its retry failed: {error.text}")
    return Outcome(report, resends, fails_over(error), logs_in, opens_session)


def observed(nodes: ScriptedNodes, client: Client, error: Error, request: str) -> Outcome:
    """Fail one attempt with `error`. A read that follows shows which member the client then uses."""
    op, method = ("get", Method.RANGE) if request == "read" else ("put", Method.PUT)
    earlier = [TIMED_OUT] if request == "in-doubt" else []
    nodes.script(method, [*earlier, error._replace(recorded=request == "recorded")])
    report = report_of(client, op)
    failed, *resent = nodes.received(method)[len(earlier) :]
    assert len(resent) <= 1
    logs_in = bool(nodes.received(Method.AUTHENTICATE))
    opens_session = bool(nodes.received(Method.SESSION_OPEN))
    client("get", key=b"k")
    has_moved = nodes.received(Method.RANGE)[-1].node != failed.node
    return Outcome(report, bool(resent), has_moved, logs_in, opens_session)


def _case(request: str, has_user: bool) -> object:
    is_quick = has_user and request in ("read", "session", "no-session")
    name = f"{request}-{'user' if has_user else 'anonymous'}"
    return pytest.param(request, has_user, id=name, marks=() if is_quick else pytest.mark.soak)


REQUESTS = ("read", "session", "no-session", "recorded", "in-doubt")


@pytest.mark.parametrize(("request_kind", "has_user"), [_case(one, user) for one in REQUESTS for user in (True, False)])
def test_each_error_has_the_same_outcome(
    connect: Connect, nodes: ScriptedNodes, language: str, request_kind: str, has_user: bool
) -> None:
    options = {"discover": False, "exactly_once": request_kind != "no-session", **(USER if has_user else {})}
    client = None
    for error in CLASSES:
        if client is None:
            client = connect(language, nodes.endpoints, **options)
            client("put", key=b"k", value=b"v")
        want = expected(error, request_kind, has_user)
        got = observed(nodes, client, error, request_kind)
        if request_kind == "in-doubt":  # the other member has just failed, so the client may stay
            got = got._replace(fails_over=want.fails_over)
        assert got == want, error
        if want.fails_over or request_kind == "in-doubt":  # the next row needs members that have not failed
            client.close()
            client = None


@pytest.mark.soak
@pytest.mark.parametrize("error", [NO_LEADER, TOO_MANY, TIMED_OUT, INVALID_TOKEN], ids=lambda error: error.text)
def test_an_error_that_lasts_is_reported_at_the_deadline(
    connect: Connect, nodes: ScriptedNodes, language: str, error: Error
) -> None:
    """It takes another try if the deadline has passed while an attempt was in flight."""
    client = connect(language, nodes.endpoints, discover=False, **USER)
    report = (CLASSES[error], error.code, error.text)
    nodes.script(Method.RANGE, itertools.repeat(error))
    if error == TIMED_OUT and language in ("node", "java"):
        reads = [report_of(client, "get", timeout_ms=300) or () for _ in range(3)]
        assert [read[:2] for read in reads] == [("unavailable", 4)] * 3
    else:
        eventually(lambda: report_of(client, "get", timeout_ms=300) == report, what=report)
    nodes.script(Method.PUT, itertools.repeat(error))
    if error == TIMED_OUT:
        eventually(lambda: (report_of(client, "put", timeout_ms=300) or ())[:2] == ("ambiguous", 4))
    else:
        eventually(lambda: report_of(client, "put", timeout_ms=300) == report, what=report)
    nodes.script(Method.PUT, [])
    client("put", key=b"k", value=b"v")


@pytest.mark.soak
def test_a_write_waits_for_its_session_unless_that_is_refused(
    connect: Connect, nodes: ScriptedNodes, language: str
) -> None:
    for error in CLASSES:
        nodes.script(Method.SESSION_OPEN, [error])
        with connect(language, nodes.endpoints, discover=False, **USER) as client:
            client("put", key=b"k", value=b"v")
        attempts = 2 if expected(error, "read", has_user=True).resends else 1
        assert len(nodes.received(Method.SESSION_OPEN)) == attempts, error
        assert len(nodes.received(Method.PUT)) == 1, error


# ---- backoffs


def delays(name: str, count: int) -> list[float]:
    """The first delays of a backoff of the page, in seconds and without jitter."""
    row = re.search(rf"^\| {name} \|.*\| ([\d.]+) s \| ([\d.]+) s \|$", PAGE, re.MULTILINE)
    assert row, name
    return [min(float(row[1]) * 2**failures, float(row[2])) for failures in range(count)]


class Outage(NamedTuple):
    """`method` fails with `error`, so that the client waits as the backoff of that name says."""

    backoff: str
    method: Method
    error: Error


OUTAGES = {
    "overloaded": Outage("retry", Method.PUT, TOO_MANY),
    "stopping": Outage("reconnect", Method.HELLO, _wire(errors.Stopped)),
    "dropping": Outage("reconnect", Method.PUT, DROP),
    "rate-limited": Outage("login", Method.AUTHENTICATE, TOO_MANY),
}
TIMER_SECONDS = 0.002
"""By how much a timer that counts milliseconds can be early."""


def gaps_of_each(route: Route, connect: Connect, outage: Outage, failures: int) -> dict[str, list[float]]:
    """For each language, the seconds between the attempts of a put that succeeds after so many failures."""
    with contextlib.ExitStack() as stack:
        nodes_of = {language: stack.enter_context(ScriptedNodes()) for language in route.languages}
        puts = []
        for language, nodes in nodes_of.items():
            nodes.script(outage.method, [outage.error] * failures)
            client = stack.enter_context(connect(language, nodes.endpoints[:1], discover=False, **USER))
            puts.append(client.start("put", key=b"k", value=b"v"))
        for put in puts:
            put.answer()
        attempts = {language: nodes.received(outage.method)[: failures + 1] for language, nodes in nodes_of.items()}
    return {
        language: [later.at - earlier.at for earlier, later in itertools.pairwise(requests)]
        for language, requests in attempts.items()
    }


@pytest.mark.parametrize("outage", OUTAGES.values(), ids=OUTAGES)
def test_clients_back_off(route: Route, connect: Connect, outage: Outage) -> None:
    longest = delays(outage.backoff, 1 if outage.backoff == "login" else 4)
    for language, gaps in gaps_of_each(route, connect, outage, len(longest)).items():
        for gap, delay in zip(gaps, longest, strict=True):
            assert gap >= delay / 2 - TIMER_SECONDS, (language, gaps)


@pytest.mark.soak
@pytest.mark.parametrize("outage", OUTAGES.values(), ids=OUTAGES)
def test_backoffs_double_up_to_their_limit(route: Route, connect: Connect, outage: Outage) -> None:
    longest = delays(outage.backoff, 3 if outage.backoff == "login" else 9)
    for language, gaps in gaps_of_each(route, connect, outage, len(longest)).items():
        for gap, delay in zip(gaps, longest, strict=True):
            assert delay / 2 - TIMER_SECONDS <= gap <= upper_bound(delay + 0.5, busy=True), (language, gaps)


@pytest.mark.soak
@pytest.mark.parametrize("method", [Method.PUT, Method.SESSION_OPEN, Method.AUTHENTICATE], ids=lambda one: one.name)
def test_a_failover_does_not_restart_the_backoff(
    connect: Connect, nodes: ScriptedNodes, language: str, method: Method
) -> None:
    longest = delays("retry", 6)
    nodes.script(method, [NO_LEADER] * len(longest))
    connect(language, nodes.endpoints, discover=False, **USER)("put", key=b"k", value=b"v")
    attempts = nodes.received(method)
    assert len(attempts) == len(longest) + 1
    assert attempts[-1].at - attempts[0].at >= sum(longest) / 2
