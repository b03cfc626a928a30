"""A repeated wrong password is recognized, in bounded memory that does not allow fast guessing for long."""

from __future__ import annotations

import random

import pytest

from cluster.apply.auth import known_passwords
from cluster.apply.auth.known_passwords import FREE_HASHES, IDLE_SECONDS, KnownPasswords

GUESS, HASHED_REPEAT, FREE_REPEAT = "guess", "hashed repeat", "free repeat"
ENTRIES_MAX = 4
"""The limit, scaled down."""


@pytest.fixture(autouse=True)
def small_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(known_passwords, "ENTRIES_MAX", ENTRIES_MAX)


class Member:
    def __init__(self) -> None:
        self.now = 1000.0
        self.known = KnownPasswords(b"key", lambda: self.now)

    def fail(self, user: str, password: str) -> str:
        fingerprint = self.known.fingerprint(user.encode(), password.encode())
        if self.known.recall(fingerprint) is False:
            return FREE_REPEAT
        is_guess = self.known.add_wrong(fingerprint, user, f"bcrypt of {password}".encode())
        return GUESS if is_guess else HASHED_REPEAT

    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.known.tick()

    def has_fingerprint(self, user: str, password: str) -> bool:
        return self.known.fingerprint(user.encode(), password.encode()) in self.known._wrong


class Model:
    """The same rules, on lists of plain credentials. The most recent one is last."""

    def __init__(self) -> None:
        self.hashed: list[tuple[str, str]] = []
        self.repeated: list[tuple[str, str]] = []
        self.hashes: dict[tuple[str, str], int] = {}
        self.idle: dict[tuple[str, str], float] = {}

    def fail(self, user: str, password: str) -> str:
        login = (user, password)
        self.idle[login] = 0
        if login in self.repeated:
            self.repeated = _with_last(self.repeated, login)
            return FREE_REPEAT
        if login in self.hashed:
            self.repeated = _with_last(self.repeated, login)
            self.hashes[login] += 1
        else:
            self.hashes[login] = 0
        self.hashed = _with_last(self.hashed, login)
        return HASHED_REPEAT if self.hashes[login] % (FREE_HASHES + 1) else GUESS

    def wait(self, seconds: float) -> None:
        self.idle = {login: idle + seconds for login, idle in self.idle.items()}
        self.repeated = [login for login in self.repeated if self.idle[login] < IDLE_SECONDS]


def _with_last(logins: list[tuple[str, str]], last: tuple[str, str]) -> list[tuple[str, str]]:
    others = [login for login in logins if login != last]
    return [*others, last][-ENTRIES_MAX:]


@pytest.mark.parametrize("passwords", [1, 2, 3, 6])
def test_outcomes_and_kept_fingerprints_are_those_of_the_model(passwords: int) -> None:
    chance, member, model = random.Random(passwords), Member(), Model()
    logins = [(user, f"password {number}") for user in ("ada", "bob") for number in range(passwords)]
    outcomes = set()
    for _ in range(1000):
        login = chance.choice(logins)
        outcome = member.fail(*login)
        assert outcome == model.fail(*login)
        outcomes.add(outcome)
        seconds = chance.choice([0, 0, 0, 1, IDLE_SECONDS / 2, IDLE_SECONDS])
        member.wait(seconds)
        model.wait(seconds)
        assert {login for login in logins if member.has_fingerprint(*login)} == set(model.repeated)
        assert len(member.known._free_hashes) == len(model.hashed)
    assert outcomes == {GUESS, HASHED_REPEAT, FREE_REPEAT}


def test_a_password_that_was_mistyped_once_leaves_no_fingerprint() -> None:
    member = Member()
    member.fail("ada", "secert")
    assert not member.has_fingerprint("ada", "secert")


def test_a_flood_of_guesses_does_not_displace_a_client_that_keeps_retrying() -> None:
    member = Member()
    assert [member.fail("ada", "old") for _ in range(2)] == [GUESS, HASHED_REPEAT]
    assert {member.fail("ada", f"guess {number}") for number in range(10 * ENTRIES_MAX)} == {GUESS}
    assert member.fail("ada", "old") == FREE_REPEAT


def test_slow_repeats_cannot_cause_hashes_without_being_counted() -> None:
    member = Member()
    outcomes = []
    for _ in range(2 * (FREE_HASHES + 1)):
        outcomes.append(member.fail("ada", "old"))
        member.wait(IDLE_SECONDS)
    assert outcomes == [GUESS, *[HASHED_REPEAT] * FREE_HASHES] * 2


def test_the_fingerprint_of_a_right_password_expires_even_if_logins_keep_waiting() -> None:
    member = Member()
    member.known.add_right(b"fingerprint")
    assert member.known.recall(b"fingerprint") is True
    member.wait(IDLE_SECONDS)
    assert member.known.recall(b"fingerprint") is None


def test_a_fingerprint_depends_on_the_key_and_on_where_the_parts_end() -> None:
    known, other = Member().known, KnownPasswords(b"other key", lambda: 0.0)
    assert len({known.fingerprint(b"ab", b"c"), known.fingerprint(b"a", b"bc"), other.fingerprint(b"ab", b"c")}) == 3
