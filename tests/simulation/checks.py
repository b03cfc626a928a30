"""The simulator's checks, as patterns of their messages. Each mutant names the one that must find its bug."""

from __future__ import annotations

import re
from enum import Enum


class Check(Enum):
    ONE_LEADER = r"both lead term"
    ONE_VOTE = r"in that term its sender has voted for"
    VOTE_ON_DISK = r"but its sender's disk says"
    LEADER_COMPLETE = r"leads term \d+ without entry"
    COMMIT_SURVIVES = r"without which member \d+ could be elected"
    COMMIT_ON_A_QUORUM = r"which is on disk at \[.*\] only"
    SAME_ENTRY = r"commits \S+, committed was"
    APPLIED_ON_DISK = r"which is not on its own disk"
    PLAUSIBLE_MESSAGES = r"a member sent an implausible message"
    ENTRIES_IN_ORDER = r"entry \d+ cannot follow entry"
    LOG_COVERS_STORE = r"the store has applied up to entry \d+, the log holds"
    RELEASE_ON_DISK = r"the log is released up to \d+, but ends at"
    STORE_KEPT = r"gives up its store for one at"
    ONE_HISTORY = r"begins a second history"
    WRITES_RESUME = r"answer no write .* after healing"
    STORES_REPAIRED = r"the stores of .* are not repaired"

    FRESH_READ = r"stale: revision \d+ was in an answer before"
    RISING_REVISION = r"serves revision \d+ after"
    RISING_HEADER = r"answers \w+ at Position.* after Position"
    REFUSAL_IS_FINAL = r"no call explains revision .* this call was refused"
    RESPONSE_REVISION = r"was answered at another revision than"
    APPLIED_ONCE = r"a request took effect twice"
    FIRST_RESULT = r"an attempt of .* the first result was"
    REPLY_KIND = r"a call got another record than a reply"

    READS_AS_MODEL = r"reads at revision .* instead of"
    EVENTS_AS_MODEL = r"revision \d+ is .* the log asked for"
    HISTORY_READABLE = r"a readable revision has lost its value"
    SAME_HASH = r"has another HashKV"
    SAME_DATA = r"holds other data than another held there"
    ALARMS_AS_MODEL = r"has alarms .* the log says"

    LEASES_AS_MODEL = r"holds \(leases, left, lessor\) .* the log says"
    LEASE_KEYS = r"lists .* for lease \d+ instead of|has lease \d+ hold .* the log says"
    LEASE_REVISIONS = r"the leased keys changed in \d+ revisions"
    LEASE_LASTS = r"ran out too early|has less left than"
    LEASE_ENDS = r"leases live too long"
    RENEWED_LEASE_EXISTS = r"was renewed when there was no such lease"
    UNKNOWN_LEASE_IS_GONE = r"received that the lease is unknown, but there is"
    LEASE_END_APPLIED = r"from a member that has not applied it"

    WATCH_EVENTS = r"watcher .* received .* instead of"
    WATCH_PROGRESS = r"progress notification for \d+ without revision|is at \d+ and has not received"
    WATCH_ONCE = r"received revision \d+ again"
    WATCH_PREVIOUS_VALUE = r"the previous value of"
    WATCH_CATCHES_UP = r"watchers do not receive revisions"

    def reports(self, message: str) -> bool:
        return re.search(self.value, message, re.DOTALL) is not None
