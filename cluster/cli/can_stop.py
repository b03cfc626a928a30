"""`kvorum can-stop`: whether the member on this machine can stop now (kvorum/_shared/overview/quorum.py).

It surveys all members with the node's own credentials (cluster/cli/running_node.py).

Members that ask at the same moment could all get a yes. A caller that passes a command therefore takes the *turn*: a
lease with a fixed ID, which only one caller can be granted. It asks again when it has the turn, and keeps it until the
command ends. If the caller dies, the lease expires. By then its member has stopped, or never will, so the surveys of
the others are right without it.

A signal is passed on to the command. The lease is then left to expire too, because what the command has begun may
continue, as a job of systemd does.
"""

from __future__ import annotations

import contextlib
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from http.client import HTTPException
from urllib.parse import urlsplit

from cluster.cli.published_links import read_links
from cluster.cli.running_node import RunningNode, find_data_dir, runs
from cluster.runtime.metrics import metrics_socket_path
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared import http_get, metrics_page
from kvorum._shared.cli import interruption
from kvorum._shared.overview.quorum import Answer, Verdict, can_stop, is_unadmitted
from kvorum._shared.overview.survey import SETTLE_SECONDS, Seen, Survey, Surveyor
from kvorum.keys import is_loopback
from kvorum.wire import Method

CALL_SECONDS = 2.0
METRICS_SECONDS = 10.0
CONTACT_SECONDS = 6.0
"""How long to wait for a peer's messages. Every running member sends a message to every other within this time
(cluster/replica/links/raft_link.py)."""
TURN_LEASE = int.from_bytes(b"kv-stop!")
TURN_SECONDS = 60
"""The TTL of the lease that grants the turn to stop. It is longer than a survey and the stop of a node together."""
PATIENCE_HEARTBEATS = 50
"""For how many heartbeat intervals a caller that has passed a command keeps asking until the answer is yes.

That covers an election, and the 10 intervals after which a restarted member has met all members of 0.8.0.
"""
PATIENCE_SECONDS_MIN = 5.0
QUEUE_SECONDS_MAX = 300.0
"""How long a caller that has passed a command keeps asking in total, while other callers hold the turn to stop."""
_CURVE_GREETING = (b"\xff" + bytes(8) + b"\x7f\x03\x00CURVE").ljust(64, b"\0")


def main(config_file: str, command: Sequence[str]) -> int:
    """Print the answer, and after a yes run `command`, if there is one. Returns the exit code. Raises ConfigError."""
    try:
        data_dir = find_data_dir(config_file)
        if not runs(data_dir):
            return _conclude(Verdict(Answer.YES, f"The member in {data_dir} can stop: it is down already."), command)
        member = _Member(data_dir)
        return _in_turn(member, command) if command else _conclude(member.verdict(), ())
    except (OSError, ValueError, KeyError, errors.KvorumError) as error:
        advice = " Run this as root or as the node's user." if isinstance(error, PermissionError) else ""
        return _conclude(Verdict(Answer.UNKNOWN, f"It is unknown whether the member can stop: {error}.{advice}"), ())


def _conclude(verdict: Verdict, command: Sequence[str]) -> int:
    """Print the verdict, and after a yes run `command`, if there is one. Returns the exit code."""
    print(verdict.text, flush=True)
    if verdict.answer is not Answer.YES or not command:
        return verdict.answer
    try:
        code = _run(command)
    except OSError as error:
        print(f"Cannot run {command[0]}: {error.strerror}.")
        return 1
    if code:
        print(f"{command[0]} ended with code {code}.")
    return int(code != 0)


def _run(command: Sequence[str]) -> int:
    """Run `command` to its end, and return its exit code. Raises Interrupted if it has been passed a signal."""
    signals: list[int] = []
    child = None

    def pass_on(number: int) -> None:
        signals.append(number)
        if child is not None:
            child.send_signal(number)

    with interruption.handled(pass_on):  # first, because the command runs before Popen returns
        child = subprocess.Popen(command)
        if signals:
            child.send_signal(signals[0])
        child.wait()
    if signals:
        raise interruption.Interrupted(signals[0])
    return child.returncode


def _in_turn(member: _Member, command: Sequence[str]) -> int:
    """Wait until the member can stop, take the turn, and run `command` while holding it. Returns the exit code.

    The cluster is surveyed again once the turn is held. If no yes comes in time, the last verdict is printed and
    `command` is not run. A member that does not vote, or is the only voter, needs no turn.
    """
    began = busy_at = time.monotonic()
    while True:
        asked_at = time.monotonic()
        verdict = member.verdict()
        if verdict.answer is Answer.ONLY_VOTER or (verdict.answer is Answer.YES and not member.votes):
            return _conclude(verdict, command)
        if member.is_turn_taken():
            verdict = Verdict(Answer.NO, "The member cannot stop: another is restarting.")
            busy_at = time.monotonic()
        elif verdict.answer is Answer.YES:
            expiry = time.monotonic() + TURN_SECONDS
            if failure := member.take_turn():
                verdict = Verdict(Answer.UNKNOWN, f"It is unknown whether another member is restarting: {failure}.")
            else:
                with _turn(member.data_dir, expiry):
                    verdict = member.verdict()
                    if verdict.answer is Answer.YES:
                        return _conclude(verdict, command)
        # A verdict can take longer than the patience, and then describe a restart that has ended meanwhile.
        # So the time limit applies to the start of the survey, not to its end.
        if asked_at > min(busy_at + member.patience_seconds, began + QUEUE_SECONDS_MAX):
            return _conclude(verdict, ())
        time.sleep(0.5)


@contextlib.contextmanager
def _turn(data_dir: str, expiry: float) -> Iterator[None]:
    """Give up the turn after the block, unless a signal has ended it. The lease lasts until `expiry` at least."""
    is_interrupted = False
    try:
        yield
    except interruption.Interrupted:
        is_interrupted = True
        raise
    finally:
        if not is_interrupted and time.monotonic() + CALL_SECONDS < expiry:  # later, it may be another caller's
            _end_turn(data_dir)


def _end_turn(data_dir: str) -> None:
    """Give up the turn by revoking its lease. If the node is down, the lease expires instead.

    The node is looked up again, because a restart has changed its credentials.
    """
    with contextlib.suppress(OSError, ValueError, errors.KvorumError):
        if runs(data_dir):
            _Member(data_dir).ask("", Method.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=TURN_LEASE).SerializeToString())


class _Member:
    """The running member of `data_dir`. It makes the calls that survey the cluster and take the turn."""

    def __init__(self, data_dir: str) -> None:
        self.data_dir = data_dir
        self.votes = True  # according to the last verdict
        node = RunningNode(data_dir)
        self.patience_seconds = max(PATIENCE_HEARTBEATS * node.settings["heartbeat_ms"] / 1000, PATIENCE_SECONDS_MIN)
        self._id = node.settings["member_id"]
        self._url = node.settings["listen_native"]
        self._metrics_socket = metrics_socket_path(node.run_dir)
        self._curve = node.curve
        self._tls = node.settings.get("tls")
        self._caller = node.caller

    def ask(self, endpoint: str, method: Method, request: bytes) -> bytes:
        failure, body = self._caller.call(method, request, time.monotonic() + CALL_SECONDS, endpoint)
        if failure:
            raise errors.Unavailable(failure)
        return body

    def verdict(self) -> Verdict:
        """Survey the cluster, and decide whether this member can stop. Raises KvorumError if it does not respond."""
        survey = Surveyor(self.ask, [self._url]).survey(SETTLE_SECONDS)
        own = [member for member in survey.members if member.id == self._id]
        self.votes = not any(member.is_learner or is_unadmitted(member) for member in own)
        if len(survey.members) > 1:
            read_links([one for one in survey.members if one.takes_part and one.unreachable is None], self._tls)
        verdict = can_stop(survey, self._id)
        if verdict.answer in (Answer.YES, Answer.ONLY_VOTER):
            return verdict
        # Members that could not be surveyed may be alive all the same. Finding that out takes seconds, so it is done
        # only if the answer so far is no or unknown.
        in_contact = self._in_contact(survey)
        read_links([one for one in survey.members if one.id in in_contact], self._tls)
        return can_stop(survey, self._id, in_contact)

    def _in_contact(self, survey: Survey) -> set[int]:
        """The IDs of the members that are alive, although their settings keep this member from surveying them.

        A member counts as alive if this member's metrics show new peer traffic from it within CONTACT_SECONDS.
        """
        closed = {one.id for one in survey.members if one.status is None and one.endpoint and self._is_closed(one)}
        if not closed:
            return set()
        before = self._received()
        deadline = time.monotonic() + CONTACT_SECONDS
        while True:
            time.sleep(0.5)
            heard = {id for id, count in self._received().items() if id in closed and count > before.get(id, 0)}
            if heard == closed or time.monotonic() > deadline:
                return heard

    def _received(self) -> dict[int, float]:
        """The bytes that each active peer has sent to this member so far, including peers that await their admission.

        Raises OSError without a complete metrics page: compared with missing counts, a silent peer would seem to send.
        """
        try:
            response, body = http_get.get(self._metrics_socket, "/metrics", METRICS_SECONDS)
            if response.status != 200:
                raise ValueError(f"HTTP status {response.status}")
            samples = metrics_page.samples(body)
        except (HTTPException, ValueError) as error:
            raise OSError(f"its metrics cannot be read: {error}") from error
        active = [one.labels["Remote"] for one in samples if one.name == "etcd_network_active_peers" and one.value == 1]
        received = [one for one in samples if one.name == "etcd_network_peer_received_bytes_total"]
        return {int(one.labels["From"], 16): one.value for one in received if one.labels["From"] in active}

    def _is_closed(self, other: Seen) -> bool:
        """Whether the settings keep this member from reaching the native port of `other`.

        That is so if `other` listens on its own loopback, or if only one of the two uses CURVE, as during its rollout.
        """
        return is_loopback(other.endpoint) or _mechanism(other.endpoint) == (b"NULL" if self._curve else b"CURVE")

    def is_turn_taken(self) -> bool:
        request = pb.LeaseTimeToLiveRequest(ID=TURN_LEASE).SerializeToString()
        failure, body = self._caller.call(Method.LEASE_TIME_TO_LIVE, request, time.monotonic() + CALL_SECONDS)
        return not failure and pb.LeaseTimeToLiveResponse.FromString(body).TTL >= 0

    def take_turn(self) -> str:
        """Try to take the turn by granting its lease. Returns the error text, or "" on success."""
        request = pb.LeaseGrantRequest(ID=TURN_LEASE, TTL=TURN_SECONDS).SerializeToString()
        return self._caller.call(Method.LEASE_GRANT, request, time.monotonic() + CALL_SECONDS)[0]


def _mechanism(endpoint: str) -> bytes:
    """The security mechanism in the ZMTP greeting of a port (rfc.zeromq.org/spec/37); b"" if it sends none."""
    url = urlsplit(endpoint)
    try:
        with socket.create_connection((url.hostname, url.port or 0), CALL_SECONDS) as port, port.makefile("rb") as file:
            port.sendall(_CURVE_GREETING)  # a port with CURVE waits for this
            return file.read(32)[12:].rstrip(b"\0")
    except OSError, ValueError:
        return b""
