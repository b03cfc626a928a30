"""Grades the record of a client. The grades are coarse, so that chance and the machine's load do not decide them.

Calls and watches are graded while the state is steady. Whether a call is in flight at the moment of a change is a
matter of chance, also on etcd, so BRIEFLY has the rank of OK. test_no_call_fails.py is strict about those moments.
"""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from tests.system.member_states.clients import BURST, Call, Record, WatchReport

PATIENCE_SECONDS = 4.0
"""A call that takes longer hangs, and a watch that is further behind does not deliver."""

OK, BRIEFLY, FAIL, HANG = "ok", "ok*", "fail", "hang"
DELIVERS, ENDS, SILENT = "delivers", "ends", "silent"
KEPT, LOST, UNGRANTED = "kept", "lost", "none"
NORMAL, STUCK = "normal", "stuck"
UNTESTED = "-"
RANKS = ((OK, BRIEFLY, DELIVERS, KEPT, NORMAL, UNTESTED), (FAIL, ENDS, LOST, UNGRANTED, STUCK), (HANG, SILENT))
"""From best to worst."""
LEGEND = f"""\
- Gets and puts: `{OK}` if none fails, `{BRIEFLY}` if some fail or wait only as the state begins or ends, `{FAIL}` if
  some fail promptly during it, and `{HANG}` if some take more than {PATIENCE_SECONDS:.0f} s.
- Watch: it `{DELIVERS}`, `{ENDS}` with an error that the application sees, or is `{SILENT}` and stale.
- Quiet watch: the same for a key that changes only afterwards. For a client that has connected before, the history is
  compacted beyond the start of this watch. `{UNTESTED}` if the library does not resume watches.
- Lease: `{KEPT}`, `{LOST}`, or `{UNGRANTED}` if no grant succeeded during the state.
- Afterwards: `{NORMAL}` if calls and the watch work again, and otherwise `{STUCK}`.
"""


class Times(NamedTuple):
    """The state was caused at `began`, and was steady from `settled` to `released`. The records end at `ended`."""

    began: float
    settled: float
    released: float
    ended: float


class Grade(NamedTuple):
    word: str
    evidence: str = ""

    @property
    def rank(self) -> int:
        return next(rank for rank, words in enumerate(RANKS) if self.word in words)


def of(record: Record, times: Times) -> dict[str, Grade]:
    return {
        "gets": _calls([call for call in record.calls if call.kind == "get"], times),
        "puts": _calls([call for call in record.calls if call.kind == "put"], times),
        "watch": _watch(record, times.released),
        "quiet watch": quiet_watch(record),
        "lease": Grade(UNGRANTED if record.granted_at > times.released else KEPT if record.is_lease_alive else LOST),
        "afterwards": Grade(NORMAL if record.has_recovered else STUCK),
    }


def has_worked(record: Record, since: float) -> bool:
    """Whether the watch has had a new event, and the client has made a whole round of new calls without a failure."""
    results = "".join("+" if _is_good(call) else "-" for call in record.calls if call.began >= since)
    return "+" * 2 * BURST in results and _has_event(record.watch, since)


def quiet_watch(record: Record) -> Grade:
    """Whether the quiet watch has survived the state."""
    if record.quiet is None:
        return Grade(UNTESTED)
    for report in record.quiet:
        if report.kind in ("event", "ended"):
            return Grade(DELIVERS) if report.kind == "event" else Grade(ENDS, report.text)
    return Grade(SILENT, record.quiet[-1].text if record.quiet else "never created")


def _is_good(call: Call) -> bool:
    return not call.error and not _hangs(call)


def _hangs(call: Call) -> bool:
    return call.ended - call.began > PATIENCE_SECONDS


def _has_event(reports: list[WatchReport], since: float) -> bool:
    """The value of an event is the time of its put."""
    return any(report.kind == "event" and float(report.text) >= since for report in reports)


def _calls(calls: list[Call], times: Times) -> Grade:
    steady = [call for call in calls if times.settled <= call.began <= times.released - PATIENCE_SECONDS]
    assert steady, "no call was made during the state"
    if hanging := sum(map(_hangs, steady)):
        return Grade(HANG, f"{hanging} of {len(steady)}")
    if errors := Counter(call.error for call in steady if call.error):
        return Grade(FAIL, f"{errors.total()} of {len(steady)}: {errors.most_common(1)[0][0]}")
    decided = [call for call in calls if call.error or call.began < times.ended - PATIENCE_SECONDS]
    return Grade(OK if all(_is_good(call) for call in decided if call.ended >= times.began) else BRIEFLY)


def _watch(record: Record, now: float) -> Grade:
    """An old error does not excuse the silence of a watch that has been created again."""
    reports, recently = [report for report in record.watch if report.at <= now], now - PATIENCE_SECONDS
    if _has_event(reports, recently):
        return Grade(DELIVERS)
    for report in reports:
        if report.kind in ("interrupted", "ended") and (report.at >= recently or report is reports[-1]):
            return Grade(ENDS, report.text)
    return Grade(SILENT, f"{reports[-1].kind} {now - reports[-1].at:.0f} s ago" if reports else "never created")
