"""The endpoints of a cluster, and which one to try next: the rule for calls, watches and renewals.

    usable ──(refused, lost, silent)──▶ backing off ──(time)──▶ usable

A *dial* is an attempt to connect to an endpoint. Each of its *steps* has a time limit, such as finding the node's
address and the handshake.

An endpoint's backoff doubles with each consecutive failure, up to BACKOFF_MAX. A success resets that, unless the
endpoint fails again within RELAPSE_SECONDS.

A client starts at a random one of the endpoints that the user has given, so a thousand clients with the same list
spread over its nodes. After a failure it moves to a random endpoint that has not failed, given or discovered, or else
to the one that failed longest ago. Without `spread`, it follows the list, in which the given endpoints come first.

A firewall may hide the discovered addresses, so that only a given one works, such as a load balancer's. Three rules
keep a reconnect short then. A lost connection to an endpoint that may be a balancer is first made again. After each
failure of an endpoint that was not given and has never worked, the client returns to one of the others, the *proven*
ones. And the first dials get little time.

That time limit does not grow while the client is idle, so it is the same for a client that calls once a minute. It
starts a little above the duration of the quickest dial so far, but at no less than REDIAL_SECONDS. It grows with the
time lost in dials that have timed out, up to the dial timeout.

A connection that has timed out is not made again first, because its member may be silent. Only then do Hello and gRPC
URLs get a short limit too: neither meets a hidden address, and the next member may be much farther away than the last.

Pure: the caller passes in the time and a `random.Random`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from random import Random

from kvorum._shared import host_port
from kvorum.core import backoff
from kvorum.core.client_urls import Chosen, ClientUrl, url_of
from kvorum.errors import KvorumError

DEFAULT_PORT = 2381
ETCD_PORT = 2379
BACKOFF_MAX = backoff.RECONNECT.longest
"""The maximum backoff in seconds."""
RELAPSE_SECONDS = 1.0
"""How long after its backoff an endpoint must work for its next failure to count as the first. Otherwise clients would
reconnect at full speed to a node that responds to Hello and then drops them."""
REDIAL_SECONDS = 0.3
"""The shortest time limit for one step of connecting to an endpoint, such as the handshake."""
DIAL_MARGIN = 1.25
"""The factor that gives a step of connecting, such as the handshake, some slack: its time limit is at least this
multiple of the quickest dial so far, unless the dial timeout is shorter."""
LEARNER = "rpc not supported for learner"
"""The end of the error text with which an etcd learner refuses a call. Its code and prefix depend on the release."""


def parse(endpoints: str | Iterable[str]) -> list[str]:
    """Addresses from "host", "host:port", "tcp://host:port" or "ipc://path", and from "http://host:port", which is a
    node's port for etcd's clients (kvorum.core.route). Several are separated by commas.

    Raises:
      ValueError: the list is empty, or an endpoint has another form.
    """
    texts = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
    addresses: list[str] = []
    for text in texts:
        if isinstance(text, Chosen):
            address: str = text
        elif (text := text.strip()).startswith("http://"):
            address = _address(text.removeprefix("http://").removesuffix("/"), ETCD_PORT).replace("tcp", "http", 1)
        else:
            address = _address(text)
        if address not in addresses:
            addresses.append(address)
    if not addresses:
        raise ValueError("at least one endpoint is needed")
    return addresses


def _address(text: str, default_port: int = DEFAULT_PORT) -> str:
    if text.startswith("ipc://") and len(text) > 6:
        return text
    scheme, mark, rest = text.rpartition("://")
    if mark and scheme != "tcp":
        raise ValueError(f"endpoint {text!r}: expected host:port or a client URL, not {scheme}://")
    host, mark, port = rest.rpartition(":")
    if not mark or rest.endswith("]"):  # no port: the colons in brackets belong to an IPv6 address
        host, port = rest, str(default_port)
    if not host or "/" in host or not port.isdigit() or not 0 < int(port) < 65536:
        raise ValueError(f"endpoint {text!r} is not host:port")
    return f"tcp://{host}:{port}"


_ANYWHERE = ("0.0.0.0", "*", "[::]")


def _is_loopback(host: str) -> bool:
    return host.startswith("127.") or host in ("localhost", "[::1]")


def _host(address: str) -> str:
    return address.rpartition("://")[2].rpartition(":")[0]


def is_local(address: str) -> bool:
    """Whether the address is one of this machine, which means something else on each."""
    return address.startswith("ipc://") or _is_loopback(_host(address))


def is_forwarded(via: str, native: str) -> bool:
    """Whether a node that advertises `native` was reached at another port, `via`."""
    are_tcp = via.startswith("tcp://") and native.startswith("tcp://")
    return are_tcp and host_port.split(via).port != host_port.split(native).port


def usable(addresses: Iterable[str], via: str) -> list[str]:
    """Filter a node's advertised addresses to those reachable from this machine. `via` is that node's endpoint.

    Malformed addresses and wildcard addresses like 0.0.0.0 are dropped. A loopback address is usable only if `via` is
    one, too: then the node runs on this machine.
    """
    reachable = []
    for address in addresses:
        try:
            parsed = _address(address)
        except ValueError:
            continue
        if parsed.startswith("ipc://") or (_host(parsed) not in _ANYWHERE and (is_local(via) or not is_local(parsed))):
            reachable.append(parsed)
    return reachable


def usable_urls(urls: Iterable[str], via: str) -> list[str]:
    """Filter a node's advertised client URLs to the http and https ones that are reachable, by the rule of usable()."""
    parts = [url.removesuffix("/").partition("://") for url in urls]
    return [f"{scheme}://{rest}" for scheme, _, rest in parts if scheme in ("http", "https") and usable([rest], via)]


def of_same_host(address: str, via: str) -> str:
    """Return `address`, an address of the node at `via`, with its host replaced by `via`'s if it is not reachable from
    this machine."""
    if usable([address], via) or not via.startswith(("tcp://", "http://")) or not address.startswith("tcp://"):
        return address
    return f"tcp://{_host(via)}:{address.rpartition(':')[2]}"


class _Endpoint:
    __slots__ = (
        "address",
        "earlier_failures",
        "failed_at",
        "failures",
        "note",
        "proven",
        "reason",
        "refusal",
        "relapse_until",
        "retry_at",
        "symptom",
    )

    def __init__(self, address: str, *, proven: bool = False) -> None:
        self.address = address
        self.proven = proven
        self.failures = 0
        self.earlier_failures = 0  # those before the last success
        self.failed_at = -math.inf
        self.retry_at = 0.0
        self.relapse_until = -math.inf
        self.reason = ""
        self.note = ""
        self.symptom = ""
        self.refusal: KvorumError | None = None


class Endpoints:
    """The endpoint list, with the position of the next one to try, and each endpoint's backoff."""

    def __init__(self, addresses: Iterable[str], rng: Random, *, spread: bool = True) -> None:
        self._rng = rng
        self._list = [_Endpoint(address, proven=True) for address in addresses]
        self._turn = 0
        self._given = len(self._list)
        self._quickest_seconds = math.inf  # the quickest dial, from the start of its handshake to the first response
        self.lost_seconds = 0.0  # the time spent in dials that have timed out since recovered()
        self._has_timed_out = False  # whether the last connection that worked has ended by a timeout
        self.balancer_misses = 0
        """The dials in a row at which a load balancer has led to another member than the wanted one."""
        self.refused_grpc: set[str] = set()
        """The endpoints whose protocol is undecided, and at whose URL Hello has failed (kvorum.core.route)."""
        self.spread = spread
        self.draw()

    def __len__(self) -> int:
        return len(self._list)

    def __iter__(self) -> Iterator[str]:
        return iter([e.address for e in self._list])

    def proven(self) -> list[str]:
        """The endpoints that were given or have worked."""
        return [e.address for e in self._list if e.proven]

    def given(self) -> list[str]:
        """The endpoints that the user has listed. Any thread may call this."""
        return [e.address for e in self._list[: self._given]]

    def learn(self, addresses: Iterable[str], *, proven: bool = False) -> None:
        """Append the addresses that are not in the list yet. With `proven`, they count as having worked."""
        known = {e.address for e in self._list}
        self._list += [_Endpoint(address, proven=proven) for address in addresses if address not in known]
        if not known:  # the list was empty, so no endpoint has been chosen to start with
            self.draw()

    def retain(self, addresses: Iterable[str]) -> None:
        """Forget the endpoints that are neither among these nor given."""
        wanted = {*addresses, *self.given()}
        kept = [e for e in self._list if e.address in wanted]
        # Keep the position at the same endpoint, or at the next one that is kept.
        turn = sum(e.address in wanted for e in self._list[: self._turn])
        self._turn = 0  # another thread may call next()
        self._list = kept
        self._turn = turn if turn < len(kept) else 0

    def prefer(self, address: str) -> None:
        """Try this endpoint next, unless it is backing off. It is added if it is new."""
        self.learn([address])
        self._turn = self._list.index(self._find(address))

    def choose(self, now: float) -> str | None:
        """The next endpoint that is usable now, or None. Advances the position to it."""
        for step in range(len(self._list)):
            at = (self._turn + step) % len(self._list)
            if self._list[at].retry_at <= now:
                self._turn = at
                return self._list[at].address
        return None

    def step_seconds(self, address: str, longest: float) -> float:
        """The time limit for one step of a dial at `address`, such as the handshake. `longest` is the dial timeout.

        With several endpoints, the limit starts short, so that a dead one is soon passed over, and grows with the time
        lost in dials. A gRPC URL gets the short limit only after a connection has timed out.
        """
        if len(self._list) == 1 or (isinstance(address, ClientUrl) and not self._has_timed_out):
            return longest
        return min(longest, max(REDIAL_SECONDS, DIAL_MARGIN * self._quickest_seconds, self.lost_seconds / 2))

    def hello_seconds(self, address: str, longest: float) -> float:
        """The time limit for Hello after the handshake: the dial timeout, unless a connection has timed out."""
        return self.step_seconds(address, longest) if self._has_timed_out else longest

    def next(self, skip: int = 0) -> str:
        """The endpoint whose turn it is, or the one `skip` positions after it, even if it is backing off."""
        endpoints = self._list  # another thread may replace it
        return endpoints[(self._turn + skip) % len(endpoints)].address

    def usable_at(self) -> float:
        """The earliest time at which any endpoint is usable. Infinite if the list is empty."""
        return min((e.retry_at for e in self._list), default=float("inf"))

    def others(self, address: str, now: float) -> bool:
        """Whether an endpoint other than `address` is usable now."""
        return any(e.address != address and e.retry_at <= now for e in self._list)

    def passes_over(self, address: str, error: KvorumError) -> bool:
        """Whether a request that `address` has refused with `error` should be sent to another member.

        It should if the error is from an etcd learner, which has executed nothing, and a new dial may reach a voter.
        """
        if not error.text.endswith(LEARNER):
            return False
        url = url_of(address)
        if url is not None and url.is_shared:  # its host name also leads to other members
            return True
        others = (e for e in self._list if e.address != address)
        return any(not e.reason.endswith(LEARNER) for e in others)

    def succeeded(self, address: str, dial_seconds: float = 0.0) -> None:
        """Record that a node has responded, `dial_seconds` after the start of the handshake.

        This clears the endpoint's failures and its backoff, and marks it as proven.
        """
        endpoint = self._find(address)
        endpoint.earlier_failures = endpoint.failures
        endpoint.failures = 0
        endpoint.retry_at = 0.0
        endpoint.reason = ""
        endpoint.refusal = None
        endpoint.note = ""
        endpoint.symptom = ""
        endpoint.proven = True
        self._quickest_seconds = min(self._quickest_seconds, dial_seconds)
        self._has_timed_out = False

    def recovered(self) -> None:
        """Record that the cluster serves the client again, so that the next reconnect starts with short time limits.

        A mere response to Hello, the first call on a connection, must not count. A nearby member without a leader would
        then keep resetting the limits, and they would never grow enough to reach the distant members.
        """
        self.lost_seconds = 0.0

    def ran_out(self, limit_seconds: float) -> None:
        """Record that a step of a dial has timed out after `limit_seconds`, which lengthens the later limits."""
        self.lost_seconds += limit_seconds

    def failed(
        self,
        address: str,
        now: float,
        reason: str,
        refusal: KvorumError | None = None,
        *,
        again: bool = False,
        timed_out: bool = False,
    ) -> None:
        """Record a failure, start the endpoint's backoff, and choose the next endpoint.

        Args:
          refusal: the error, if the node will never accept this client (wrong version or cluster).
          again: dial the same endpoint again at once, because it has worked until now and may be a load balancer.
            Ignored if it has failed within the last BACKOFF_MAX, or has timed out while another one has not failed.
          timed_out: the connection has ended because the other end was silent.
        """
        endpoint = self._find(address)
        if timed_out and any(other is not endpoint and not other.failures for other in self._list):
            self._has_timed_out = True
            again = False
        again &= now >= endpoint.failed_at + BACKOFF_MAX
        if not endpoint.failures and now < endpoint.relapse_until:
            endpoint.failures = endpoint.earlier_failures
        endpoint.failures = min(endpoint.failures + 1, 16)
        endpoint.retry_at = now if again else now + backoff.RECONNECT.seconds(endpoint.failures, self._rng)
        endpoint.relapse_until = endpoint.retry_at + RELAPSE_SECONDS
        endpoint.reason = reason
        endpoint.refusal = refusal
        endpoint.failed_at = now
        self._turn = self._list.index(endpoint if again else self._successor(endpoint, now))

    def note(self, address: str, text: str) -> None:
        """Record why the native protocol has failed at this endpoint, while gRPC is tried. reasons() includes it."""
        self._find(address).note = text

    def observe(self, address: str, symptom: str) -> None:
        """Record what is wrong with a dial in progress. reasons() shows it if the endpoint has no recorded failure."""
        self._find(address).symptom = symptom

    def _successor(self, failed: _Endpoint, now: float) -> _Endpoint:
        """The endpoint to try after `failed`: one without failures. If all have failed, it is the one that failed
        longest ago.

        If `failed` is not proven, the choice is among the proven endpoints that are usable now, if there are any.
        """
        proven = [] if failed.proven else [other for other in self._list if other.proven and other.retry_at <= now]
        candidates = proven or self._list
        fresh = [other for other in candidates if not other.failures]
        if not fresh:
            return min(candidates, key=lambda other: (other.failed_at, other is failed))
        return self._rng.choice(fresh) if self.spread else self._following(failed, fresh)

    def _following(self, failed: _Endpoint, candidates: list[_Endpoint]) -> _Endpoint:
        """The first of the candidates from the position of `failed` on, wrapping around at the end of the list."""
        at = self._list.index(failed)
        return next(other for other in self._list[at:] + self._list[:at] if other in candidates)

    def has_failed(self, address: str) -> bool:
        """Whether the last attempt at this endpoint has failed."""
        return any(e.address == address and e.failures for e in self._list)

    def all_failed(self) -> bool:
        """Whether the last attempt at each endpoint has failed."""
        return all(e.failures for e in self._list)

    def refusal(self) -> KvorumError | None:
        """The error for the callers if every given endpoint has refused this client and no other one works. Discovered
        ones need not refuse: the members of a cluster that was replaced may be gone."""
        if self._given and self.all_failed() and all(e.refusal for e in self._list[: self._given]):
            return self._list[0].refusal
        return None

    def reasons(self) -> str:
        """The last failure of each endpoint, in one line."""
        texts = {e.address: _failure(e) for e in self._list}
        return "; ".join(f"{address}: {text}" for address, text in texts.items() if text)

    def draw(self) -> None:
        """Choose the endpoint to start with."""
        if self.spread and self._list:
            self._turn = self._rng.randrange(len(self._list))

    def _find(self, address: str) -> _Endpoint:
        return next(e for e in self._list if e.address == address)


def _failure(endpoint: _Endpoint) -> str:
    if endpoint.note:
        return f"{endpoint.note}; over gRPC: {endpoint.reason or 'no response yet'}"
    return endpoint.reason or endpoint.symptom
