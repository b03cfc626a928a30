"""The health and monitoring endpoints, as in etcd: /version, /health, /livez, /readyz and /metrics.

    GET /health ──▶ page() ──yields a query──▶ the server resolves it ──▶ ... ──▶ status, content type and body

Two servers serve them: the gateway on the client port (cluster/gateway/http/client_pages.py), and the supervisor on the
metrics port (cluster/supervisor/monitoring/server.py). The gateway must never block, while the supervisor has a thread
per request. To suit both, a page is a generator that yields queries and is sent their results. This module does no I/O.

As in etcd, /health reports "true" if no alarm is active, there is a leader, and a linearizable read succeeds. That read
requires a quorum, and requires this node to be applying committed entries. etcd serves nothing until the member list
has the member's name and URLs, and installers rely on that. So the check of a linearizable read also requires that
the node is ready.

/livez and /health?serializable=true are liveness probes. A member that is catching up, or waits for its peers to admit
it to the cluster, passes them without a read. The read could wait for the store and fail the probe, and a restart would
only make the member begin again.
"""

from __future__ import annotations

import json
import re
from collections.abc import Generator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar
from urllib.parse import parse_qs

from cluster import version
from cluster.runtime.health_checks import PROBES, HealthChecks
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.not_ready import NOT_READY

READINESS_SECONDS = 1.0
CHECK_SECONDS_MAX = 5.0
"""The time limit for all queries of one page together."""
QUERY_FIELDS_MAX = 64

TEXT = "text/plain; charset=utf-8"
JSON = "application/json"

Page = tuple[int, str, bytes]
"""An HTTP response: its status, content type and body."""


class ReadQuery(NamedTuple):
    """A query that reads a key. The result is the error text, or "" on success."""

    serializable: bool


class StatusQuery(NamedTuple):
    """A query for the member's status. The result is the error text ("" on success) and the StatusResponse."""


class LeaderQuery(NamedTuple):
    """A query for whether this member has a leader."""


class UnreadyQuery(NamedTuple):
    """A query for whether the node is still not ready (cluster/runtime/health_checks.py).

    It waits for up to READINESS_SECONDS, because a new member serves its first requests a few ticks before it is ready.
    """


class VersionQuery(NamedTuple):
    """A query for the cluster version. The result is "" while that is unknown."""


class CrashLoopQuery(NamedTuple):
    """A query for the names of the node's processes that are in a crash loop."""


class MetricsQuery(NamedTuple):
    """A query for the metrics page."""


T = TypeVar("T")
Query = ReadQuery | StatusQuery | LeaderQuery | UnreadyQuery | VersionQuery | CrashLoopQuery | MetricsQuery
Steps = Generator[Query, Any, T]

_APPLY_DOWN = "kvorum: the apply process keeps exiting; the log has the reason"
_NOT_FOUND: Page = (404, TEXT, b"404 page not found\n")
_NOT_ALLOWED: Page = (405, TEXT, b"Method Not Allowed\n")


def page(method: str, target: str, results: HealthChecks) -> Steps[Page]:
    """Build the response for `target`, a path with its query string. `results` counts the health checks."""
    path, _, query_text = target.partition("?")
    path = clean(path)
    try:
        query = parse_qs(query_text, keep_blank_values=True, max_num_fields=QUERY_FIELDS_MAX)
    except ValueError as error:
        return 400, TEXT, f"{error}\n".encode()
    if path == "/metrics":
        metrics: Page = yield MetricsQuery()
        return metrics
    checks = _checks(path, query)
    if checks is None and path not in ("/health", "/version"):
        return _NOT_FOUND
    if method != "GET":
        return _NOT_ALLOWED
    if path == "/version":
        known = yield VersionQuery()
        return 200, JSON, version.page(known)
    if checks is not None:
        return (yield from _probe("/" + path.split("/")[1], checks, results, verbose="verbose" in query))
    serializable = query.get("serializable", [""])[-1] == "true"
    if results.is_apply_down():
        health = _health_page(f"RANGE ERROR:{_APPLY_DOWN}")
    elif serializable and results.awaits_data():  # a liveness probe passes while the member catches up
        health = _health_page("")
    else:
        health = yield from _health(query.get("exclude", []), results, serializable=serializable)
    results.health(health[0] == 200)
    return health


def clean(path: str) -> str:
    """Collapse repeated slashes, which endpoint URLs with a trailing slash produce. etcd redirects such requests;
    kvorum serves them directly."""
    return re.sub("//+", "/", path)


def headers_of(page: Page) -> list[tuple[str, str]]:
    """The response headers of a page, other than Content-Type."""
    status, content_type, _ = page
    headers = [("Allow", "GET")] if status == 405 else []
    if content_type == TEXT and status >= 400:
        headers.append(("X-Content-Type-Options", "nosniff"))
    return headers


def _health(exclude: Sequence[str], results: HealthChecks, *, serializable: bool) -> Steps[Page]:
    """Build the /health page. The checks are in etcd's order: alarms, the leader, then a read."""
    failure, status = yield StatusQuery()
    active = [alarm for alarm in _alarms_in(status) if alarm not in exclude]
    reason = ""
    if active:
        reason = f"ALARM {active[0] if active[0] in ('NOSPACE', 'CORRUPT') else 'UNKNOWN'}"
    elif not serializable and not (yield LeaderQuery()):
        reason = "RAFT NO LEADER"
    elif failure := failure or (yield ReadQuery(serializable)):
        reason = f"RANGE ERROR:{failure}"
    elif not (serializable or _alarms_in(status)) and (failure := (yield from _check_readiness(results))):
        reason = f"RANGE ERROR:{failure}"  # an excluded alarm may be the cause, and must not count
    return _health_page(reason)


def _health_page(reason: str) -> Page:
    body = json.dumps({"health": "false" if reason else "true", "reason": reason}, separators=(",", ":")).encode()
    return (503, TEXT, body + b"\n") if reason else (200, JSON, body)


def _checks(path: str, query: Mapping[str, list[str]]) -> list[str] | None:
    """The checks that a path and query select, or None if the path is not a probe."""
    for probe, checks in PROBES.items():
        if path == probe:
            return [check for check in checks if check not in query.get("exclude", [])]
        if path.startswith(f"{probe}/") and path.removeprefix(f"{probe}/") in checks:
            return [path.removeprefix(f"{probe}/")]
    return None


def _probe(probe: str, checks: Sequence[str], results: HealthChecks, *, verbose: bool) -> Steps[Page]:
    """Run the `checks` of /livez or /readyz, record their results, and build the page."""
    lines = []
    failed = False
    for check in checks:
        if check != "processes" and results.is_apply_down():
            why = _APPLY_DOWN
        elif (probe, check) == ("/livez", "serializable_read") and results.awaits_data():
            why = ""
        else:
            why = yield from _run_check(check, results)
            if why and results.does_apply_hang():
                why += " (the apply process hangs)"
        results.check(probe, check, not why)
        lines.append(f"[-]{check} failed: {why}" if why else f"[+]{check} ok")
        failed = failed or bool(why)
    text = "\n".join([*(lines if verbose or failed else []), *([] if failed else ["ok"])]) + "\n"
    return 503 if failed else 200, TEXT, text.encode()


def _run_check(check: str, results: HealthChecks) -> Steps[str]:
    """Run one check of a probe. Returns the reason that it failed, or "" if it passed."""
    if check == "data_corruption":
        failure, status = yield StatusQuery()
        return failure or ("alarm activated: CORRUPT" if "CORRUPT" in _alarms_in(status) else "")
    if check == "processes":
        crashing = yield CrashLoopQuery()
        return f"crash loop of {', '.join(crashing)}" if crashing else ""
    if check == "non_learner":
        failure, status = yield StatusQuery()
        return failure or ("not supported for learner" if status.isLearner else "")
    if check == "linearizable_read" and not (yield LeaderQuery()):
        return "etcdserver: no leader"  # the read would block until its timeout
    if results.is_waiting() and (reason := (yield from _check_readiness(results))):
        return reason  # the member is not admitted yet or lacks its data, so the read would block
    failure = yield ReadQuery(check == "serializable_read")
    return failure or ("" if check == "serializable_read" else (yield from _check_readiness(results)))


def _check_readiness(results: HealthChecks) -> Steps[str]:
    """The reason why the node is not ready, or "" if it is ready or no reason is known."""
    if not (yield UnreadyQuery()):
        return ""
    failure, status = yield StatusQuery()
    problem = status.not_ready or results.port_problem()
    return str(failure or (problem and NOT_READY + problem))


def _alarms_in(status: pb.StatusResponse) -> list[str]:
    """The types of the active alarms."""
    return [text.partition("alarm:")[2].strip() for text in status.errors if "alarm:" in text]
