"""Hashes passwords before they enter the log, and verifies the passwords of logins.

    UserAdd, UserChangePassword ──▶ a thread: bcrypt ──▶ the same request with only the hash ───▶ the log
    Authenticate ─────────────────▶ a thread: bcrypt ──▶ a Login with the hash that matched ────▶ the log

bcrypt is slow on purpose: at the default cost, a hash takes a tenth of a second. Other requests continue meanwhile,
because the library releases the GIL. There is one thread, so a flood of logins uses at most one core. The thread has
normal priority, because a client waits for it and etcdctl gives up after 2 s. It starts with the first password, and
then loads the library.

Addresses are served round-robin, as are the connections of an address and the users of a connection. Guesses are
limited (cluster/apply/auth/login_limits.py). A refusal is etcd's "too many requests", after which clients back off.

After a restart, all clients log in at once, and most share a few users. So a password that has matched is not hashed
again until the queue is empty. After a change of password, some clients keep sending the old one. Such repeats are not
guesses, and are not hashed either (cluster/apply/auth/known_passwords.py). A login that needs no hash still waits for
its turn and passes the rate limit. Otherwise a client could try any number of passwords, and see which are known. The
login of a client that has disconnected is skipped, so clients that give up and reconnect add no work.

A password that is set again gets another hash. So a login whose hash has been replaced, during its check or before its
entry is applied (cluster/apply/reads/reader.py), begins again.

This module persists nothing: if the process ends, the client sees its connection break, and the request has no effect.
"""

from __future__ import annotations

import base64
import hmac
import os
import re
import secrets
import threading
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from queue import SimpleQueue
from typing import NamedTuple, Protocol
from zlib import crc32

from cluster.apply.auth.jwt_tokens import JwtTokens
from cluster.apply.auth.known_passwords import KnownPasswords
from cluster.apply.auth.login_limits import FairQueue, LoginLimits, network
from cluster.apply.calls.replies import Replies
from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.callers import Caller
from cluster.ipc.origins import Origins
from cluster.runtime import log
from cluster.runtime.metrics import ApplyMetrics
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Keyspace, Result
from storage.state.persistent_map import PersistentMap

WAITING_MAX = 10_000
"""The limit for requests that wait for a hash."""
LARGE_BYTES = 1024
"""The size above which a request with a password counts as large, so that LARGE_WAITING_MAX applies to it."""
LARGE_WAITING_MAX = 100
"""The length of the queue for bcrypt at which requests of more than LARGE_BYTES are refused.

This bounds the memory that unauthenticated clients hold.
"""
TURN_TASKS = 4
"""The most password tasks that one turn of the event loop completes.

Logins that need no hash end at once, but signing a JWT takes up to a millisecond.
"""
PASSWORD_BYTES_MAX = 72
"""The longest password. bcrypt ignores further bytes."""
_KNOWN_WRONG = b""
"""The result of a job, instead of a hash, for a password that is known to be wrong."""

Job = Callable[[], bytes]
Wake = Callable[[int, bool], None]
"""A callback that adds a file descriptor to those that wake the process (True), or removes it (False)."""


class Worker(Protocol):
    """Runs jobs in order."""

    def begin(self, job: Job) -> None: ...
    def drain(self) -> list[bytes]:
        """Remove and return the results of the jobs that have finished since the last call."""
        ...


class Thread:
    """Runs jobs in a thread, and wakes the process when one is done."""

    def __init__(self, wake: Wake) -> None:
        self._wake = wake
        self._jobs: SimpleQueue[Job] = SimpleQueue()
        self._done: deque[bytes | Exception] = deque()
        self._reader = 0
        self._writer = 0

    def begin(self, job: Job) -> None:
        if not self._writer:
            self._reader, self._writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
            self._wake(self._reader, True)
            threading.Thread(target=self._work, name="passwords", daemon=True).start()
        self._jobs.put(job)

    def drain(self) -> list[bytes]:
        try:
            count = len(os.read(self._reader, WAITING_MAX))  # the thread writes one byte for each finished job
        except BlockingIOError:
            return []
        results = []
        for _ in range(count):
            result = self._done.popleft()
            if isinstance(result, Exception):
                raise result  # ends the process, like any unhandled exception
            results.append(result)
        return results

    def _work(self) -> None:
        while True:
            try:
                self._done.append(self._jobs.get()())
            except Exception as error:
                self._done.append(error)
            os.write(self._writer, b"\0")


def hashed(password: bytes, cost: int) -> bytes:
    import bcrypt

    return bcrypt.hashpw(password, bcrypt.gensalt(cost, prefix=b"2a"))


def rehashed(password: bytes, hash: bytes) -> bytes:
    """Hash the password with the cost and salt of `hash`. The result equals `hash` if the password is right. Nothing
    matches a malformed hash, which an etcd snapshot can contain."""
    import bcrypt

    try:
        return bcrypt.hashpw(password, hash)
    except ValueError:
        return bcrypt.hashpw(password, _DUMMY_HASH % (b"10", b"." * _SALT_CHARACTERS))


_HASH = re.compile(rb"\$2[aby]\$(0[4-9]|1\d|20)\$[./A-Za-z0-9]{21}[.Oeu][./A-Za-z0-9]{31}")
"""Matches the well-formed bcrypt hashes that can be verified in less than two minutes."""
_DUMMY_HASH = b"$2a$%s$%su3e84K12AUNwuQ0p/Aht6nh9I131Uiyq"
"""The template of a hash for users who don't exist or have no password, so that their logins take as long as others.

Its two placeholders take bcrypt's cost and the first _SALT_CHARACTERS characters of the salt.
"""
_SALT_CHARACTERS = 21


def _check_hash(text: str) -> None:
    """Check a client's hashedPassword. Raises the client's error."""
    try:
        hash = base64.b64decode(text, validate=True)
    except ValueError:
        hash = b""
    if not _HASH.fullmatch(hash) or text.endswith("="):  # only some versions of Python reject excess padding
        raise errors.Refused("kvorum: hashedPassword is not a bcrypt hash", errors.Code.INVALID_ARGUMENT)


def _with_hash(request: pb.AuthUserAddRequest) -> pb.AuthUserAddRequest:
    """The request as it enters the log, for a user imported with an existing hash. Raises the client's error."""
    _check_hash(request.hashedPassword)
    return pb.AuthUserAddRequest(name=request.name, options=request.options, hashedPassword=request.hashedPassword)


class Propose(Protocol):
    def __call__(self, caller: Caller, payload: bytes, method: int = 0) -> None:
        """Propose a request. If given, `method` replaces the caller's in the log."""
        ...


def _address(caller: Caller) -> str:
    return "" if caller.origin is None else caller.origin.address


class _Attempt(NamedTuple):
    """A login attempt.

    `hash` is the user's hash or a dummy. `fingerprint` covers the user, the hash and the password.
    """

    user: str
    hash: bytes
    fingerprint: bytes


class _Task(NamedTuple):
    """A request that waits for the worker: its job, and the handler of the result. Only a login has an `attempt`."""

    caller: Caller
    job: Job
    on_done: Callable[[bytes], None]
    attempt: _Attempt | None = None


class Passwords:
    """Serves the requests that carry a password, and queues their bcrypt work for the worker.

    Args:
      cost: bcrypt's cost, from 4 to 31. Each step doubles the time.
      clock: monotonic seconds.
      jwt: signs JWTs. If it is None, a log entry creates a simple token.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        replies: Replies,
        origins: Origins,
        worker: Worker,
        cost: int,
        propose: Propose,
        metrics: ApplyMetrics,
        clock: Callable[[], float],
        jwt: JwtTokens | None,
    ) -> None:
        self._keyspace = keyspace
        self._replies = replies
        self._origins = origins
        self._worker = worker
        self._cost = cost
        self._propose = propose
        self._jwt = jwt
        self._metrics = metrics
        self._limits = LoginLimits(clock)
        self._waiting = FairQueue[_Task]()
        self._current: _Task | None = None  # the task that the worker is running
        self._known = KnownPasswords(secrets.token_bytes(32), clock)
        self._refusals = log.RateLimited()
        self._delays = log.RateLimited(60.0)
        self._repeats = log.RateLimited(60.0)
        self._counted: PersistentMap[pb.User] = PersistentMap()
        self._costs: Counter[bytes] = Counter()  # how many of the `_counted` users have a hash of each bcrypt cost

    def request(self, caller: Caller, payload: bytes) -> None:
        """Propose a UserAdd or UserChangePassword, after the worker has replaced its password with a hash.

        A request that brings its own hash, or has no password, is proposed at once. Raises the client's error.
        """
        request: pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest
        if caller.method == Method.USER_ADD:
            request = parsed(pb.AuthUserAddRequest, payload)
            has_no_password = request.options.no_password
            if request.is_hashed and not has_no_password:
                self._propose(caller, _with_hash(request).SerializeToString())
                return
            request.is_hashed = False
        else:
            request = parsed(pb.AuthUserChangePasswordRequest, payload)
            has_no_password = not request.password
            if has_no_password and request.hashedPassword:
                _check_hash(request.hashedPassword)
                self._propose(caller, request.SerializeToString())
                return
        password = request.password.encode()
        request.password = ""
        request.hashedPassword = ""  # in all other cases a client's hash is ignored, as in etcd
        if has_no_password:
            self._propose(caller, request.SerializeToString())
            return
        if len(password) > PASSWORD_BYTES_MAX:
            raise errors.Refused("bcrypt: password length exceeds 72 bytes", errors.Code.UNKNOWN)

        def on_done(hash: bytes) -> None:
            request.hashedPassword = base64.b64encode(hash).decode()
            self._propose(caller, request.SerializeToString())

        self._add(_Task(caller, lambda: hashed(password, self._cost), on_done), len(payload))

    def login(self, caller: Caller, payload: bytes) -> None:
        """Handle Authenticate: queue the check of the password, unless a rate limit refuses it.

        If the password matches, the client gets a JWT, or a simple token that a log entry creates for all members.
        Raises the client's error if auth is off or the request is malformed.
        """
        auth = self._keyspace.auth
        if not auth.on:
            raise errors.AuthNotEnabled
        request = parsed(pb.AuthenticateRequest, payload)
        name = request.name
        password = request.password.encode()[:PASSWORD_BYTES_MAX]
        user = auth.users.get(name)
        hash = b"" if user is None else user.password
        refusal = errors.NoPasswordUser if user is not None and user.options.no_password else errors.AuthFailed
        compared = hash or self._dummy_hash(name)
        attempt = _Attempt(name, compared, self._known.fingerprint(name.encode(), compared, password))

        def on_done(result: bytes) -> None:
            if not hash or not hmac.compare_digest(result, hash):
                self._record_failure(attempt, result, _address(caller))
                self._replies.fail(caller, refusal())
                return
            self._known.add_right(attempt.fingerprint)
            if not self._has_hash(name, hash):
                self._login_again(caller, payload)
            elif self._jwt is not None:
                self._sign(caller, self._jwt, name)
            else:
                login = pb.Login(name=name, password=hash, prefix=secrets.token_hex(16))
                self._propose(replace(caller, payload=payload), login.SerializeToString(), Method.LOGIN)

        task = _Task(caller, partial(rehashed, password, compared), on_done, attempt)
        if not self._refused(task):
            self._add(task, len(payload))

    def _login_again(self, caller: Caller, payload: bytes) -> None:
        """Repeat a login, because the hash that matched is no longer the user's."""
        try:
            self.login(caller, payload)
        except errors.KvorumError as error:
            self._replies.fail(caller, error)

    def _has_hash(self, name: str, hash: bytes) -> bool:
        """Whether auth is on, and this is the user's password hash."""
        auth = self._keyspace.auth
        return auth.on and name in auth.users and auth.users[name].password == hash

    def _record_failure(self, attempt: _Attempt, result: bytes, address: str) -> None:
        """Count a failed login, and warn if its address is now delayed or it repeats a known wrong password.

        Only a *guess*, a wrong password that is not such a repeat, counts towards the rate limits. `result` is the
        password's bcrypt hash, or _KNOWN_WRONG.
        """
        self._metrics.logins_failed.add()
        if result != _KNOWN_WRONG and self._known.add_wrong(attempt.fingerprint, attempt.user, result):
            self._limits.failed(attempt.user, network(address))
            if self._limits.must_wait(network(address)):
                self._delays.warn(
                    f"logins from {address or 'this machine'} are delayed: too many wrong passwords, most recently "
                    f"for {attempt.user!r:.80}"
                )
        else:
            self._repeats.warn(
                f"a login of {attempt.user!r:.80} from {address or 'this machine'} repeats a wrong user name or "
                "password; the client's credentials may be outdated"
            )

    def _dummy_hash(self, name: str) -> bytes:
        """A hash that no password matches. It has the cost of some user's hash, always the same for one name, because
        hashes imported from etcd can have other costs than the configured one. Its salt is unpredictable, because the
        hashes of wrong passwords are kept."""
        cost = self._cost_at(crc32(name.encode()))
        salt = self._known.fingerprint(name.encode()).hex()[:_SALT_CHARACTERS]
        return _DUMMY_HASH % (cost, salt.encode())

    def _cost_at(self, position: int) -> bytes:
        """The bcrypt cost at this position in the endlessly repeated, sorted list of the costs of all users' hashes."""
        users = self._keyspace.auth.users
        for name in users.changed_since(self._counted):
            for user, change in ((self._counted.get(name), -1), (users.get(name), 1)):
                if user is not None and user.password:
                    self._costs[user.password[4:6]] += change
        self._counted = users
        position %= max(self._costs.total(), 1)
        for cost, count in sorted(self._costs.items()):
            if position < count:
                return cost
            position -= count
        return b"%02d" % self._cost

    def _sign(self, caller: Caller, jwt: JwtTokens, name: str) -> None:
        """Respond with a JWT for the user."""
        if not jwt.signs:
            text = "auth: token signing attempted with verify-only key"  # etcd's text
            self._replies.fail(caller, errors.Refused(text, errors.Code.UNKNOWN))
        else:
            response = pb.AuthenticateResponse(token=jwt.sign(name, self._keyspace.auth.revision).decode())
            self._replies.reply(caller, Result(0, self._keyspace.revision, response.SerializeToString()))

    def _refused(self, task: _Task) -> bool:
        """Refuse a login if there were too many guesses for its user. Returns whether it was refused."""
        attempt = task.attempt
        if attempt is None:
            return False
        address = _address(task.caller)
        seconds = self._limits.refusal_seconds(attempt.user, network(address))
        if not seconds:
            return False
        self._metrics.logins_refused.add()
        self._refusals.warn(
            f"refused a login of {attempt.user!r:.80} from {address or 'this machine'}: too many wrong passwords. "
            f"The next attempt is allowed in {seconds:.0f} s"
        )
        self._replies.send(task.caller, errors.TooManyRequests.code, errors.TooManyRequests.text.encode())
        return True

    def _is_abandoned(self, task: _Task) -> bool:
        """Whether this is the login of a client that has disconnected since."""
        origin = self._origins.of(task.caller.identity, task.caller.id)
        # The client had an address when it called, and the socket or its gateway no longer knows one.
        return task.attempt is not None and bool(_address(task.caller)) and origin is not None and not origin.address

    def _add(self, task: _Task, request_bytes: int) -> None:
        """Queue a task fairly by address, connection and user. If the queue is full, refuse it or evict another."""
        caller = task.caller
        if request_bytes > LARGE_BYTES and len(self._waiting) >= LARGE_WAITING_MAX:
            self._replies.fail(caller, errors.TooManyRequests())
            return
        client = network(_address(caller))
        connection = (caller.identity, self._origins.connection(caller.identity, caller.id))
        if task.attempt is None:  # setting a password is no guess, so it does not wait with the logins of its address
            self._waiting.add([f"changes from {client}", connection, ""], task)
        else:
            self._waiting.add([client, connection, task.attempt.user], task)
        if len(self._waiting) >= WAITING_MAX:
            self._replies.fail(self._waiting.evict().caller, errors.TooManyRequests())
        self._begin()

    def _begin(self) -> None:
        """Give the worker its next job. It gets one at a time, so that a rate limit also applies to queued logins."""
        while self._current is None:
            task = self._waiting.pop(self._limits.must_wait)
            if task is None:
                self._known.forget_right()
                return
            if self._is_abandoned(task):
                self._replies.fail(task.caller, errors.Refused("context canceled", errors.Code.CANCELLED))
            elif not self._refused(task):
                self._current = task
                self._worker.begin(self._job(task))

    def _job(self, task: _Task) -> Job:
        """The job to give the worker for a task. For a login whose outcome is known, it returns that without bcrypt."""
        attempt = task.attempt
        if attempt is None:
            return task.job
        is_right = self._known.recall(attempt.fingerprint)
        if is_right is None:
            return task.job
        result = attempt.hash if is_right else _KNOWN_WRONG
        return lambda: result

    def tick(self) -> None:
        self._known.tick()
        self._begin()

    def turn(self) -> None:
        """Continue the requests whose jobs are done, up to TURN_TASKS. The worker wakes the process for the next."""
        for _ in range(TURN_TASKS):
            if self._current is None:
                return
            results = self._worker.drain()
            if not results:
                return
            (result,) = results
            task = self._current
            self._current = None
            task.on_done(result)
            self._begin()
