"""The end of every sequence: the operator corrects all mistakes and does what the nodes print, until all serve.

Without being told, the operator only empties the members of a surplus cluster, and restores a backup if a restore was
wrong or a majority has lost its data. A member that has never lost a disk is not removed: its settings must suffice.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from cluster.datadir.files import REFUSED
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.simulation.mistakes.clients import call, check
from tests.simulation.mistakes.host import LIST, STATE, TOKEN, Host
from tests.simulation.mistakes.site import Site

ROUNDS = 8
ROUND_SECONDS = 6
IDLE_ROUNDS = 3
"""The operator gives up after so many rounds in a row with nothing to do."""
_EMPTY_IT = (
    r"add a new one|directories empty|empty (data )?directory|(?i:empty|remove|delete) (its|the|this) \S* ?director"
)


def _drop_token(site: Site, host: Host, line: str) -> bool:
    return bool(host.settings.pop(TOKEN, ""))


def _take_token(site: Site, host: Host, line: str) -> bool:
    return any(_set(host, TOKEN, other.config.initial_cluster_token) for other in site.main_cluster()[:1])


def _align_tokens(site: Site, host: Host, line: str) -> bool:
    changed = [one for one in site.members if _take_token(site, one, line)]
    for one in changed:
        one.start()
    return bool(changed)


def _expect_cluster(site: Site, host: Host, line: str) -> bool:
    return bool(site.main_cluster()) and _set(host, STATE, "existing")


def _list_members(site: Site, host: Host, line: str) -> bool:
    listed = site.ask(Method.MEMBER_LIST, pb.MemberListRequest())
    if listed is None or not site.member_id(host):
        return False
    names = {one.url: one.name for one in site.hosts}
    entries = [f"{names.get(url, member.ID)}={url}" for member in listed.members for url in member.peerURLs]
    return _set(host, LIST, ",".join(entries))


def _add_again(site: Site, host: Host, line: str) -> bool:
    if "member remove" in line and host.has_lost_data:
        printed = re.search(r"member remove ([0-9a-f]+)`", line)
        site.ask(
            Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=int(printed[1], 16) if printed else site.member_id(host))
        )
    if not site.add(host):
        return False
    if re.search(f"{_EMPTY_IT}|permanently removed", line):
        host.wipe()
    return True


def _empty(site: Site, host: Host, line: str) -> bool:
    if "member remove" in line:
        return False
    host.wipe()
    return True


def _forget_refusal(site: Site, host: Host, line: str) -> bool:
    refusal = host.directory / REFUSED
    remaining = {one.facts.cluster for one in site.hosts}
    is_gone = bool(site.main_cluster()) and remaining.isdisjoint(host.facts.reached_by)
    if host.has_lost_data or not is_gone or not refusal.exists():
        return False
    refusal.unlink()
    return True


def _set(host: Host, name: str, value: str) -> bool:
    is_new = host.settings.get(name) != value
    host.settings[name] = value
    return is_new


REMEDIES: dict[str, Callable[[Site, Host, str], bool]] = {
    r"Remove that setting": _drop_token,
    r"with its --initial-cluster-token": _take_token,
    r"has another --initial-cluster-token": _align_tokens,
    r"with --initial-cluster-state existing": _expect_cluster,
    r"--initial-cluster (doesn't match|must name) the cluster's members": _list_members,
    r"kvorumctl member (add|remove)|add it with `member add`|permanently removed": _add_again,
    _EMPTY_IT: _empty,
    rf"gone for good, delete \S+/{REFUSED}": _forget_refusal,
}
"""What the operator understands. Each remedy returns whether it has changed something."""


def _follow_remedy(site: Site, host: Host) -> bool:
    for line in list(dict.fromkeys(reversed(host.lines))):
        for pattern, remedy in REMEDIES.items():
            if re.search(pattern, line) and remedy(site, host, line):
                site.world.seen[f"remedy{remedy.__name__}"] += 1
                site.world.tell(lambda remedy=remedy: f"-- remedy for {host.name}: {remedy.__name__}")
                host.start()
                return True
    return False


def _has_lost_quorum(site: Site, failing: list[Host]) -> bool:
    """Whether nobody serves, and the voters of some store have no majority with intact data."""
    if failing != site.members or not any(host.has_lost_data for host in failing):
        return False
    surplus = _surplus(site, failing)
    intact = {host.url for host in site.members if _is_intact(host) and host not in surplus}
    quorums = [[host.url for host in site.members]]
    for host in site.main_cluster():
        if host.keyspace is not None:
            membership = host.keyspace.membership
            quorums.append([membership.members[id].peerURLs[0] for id in membership.configuration.voters])
    return any(len(intact.intersection(urls)) <= len(urls) // 2 for urls in quorums if urls)


def _surplus(site: Site, failing: list[Host]) -> list[Host]:
    """The hosts with the data of another cluster than the main one."""
    return [host for host in failing if host.facts.cluster and host not in site.main_cluster()]


def _is_intact(host: Host) -> bool:
    has_rejoined = host.is_running and bool(host.facts.cluster) and not host.facts.is_old_copy
    return has_rejoined if host.has_lost_data else host.is_admitted


def _await_service(site: Site) -> list[Host]:
    """Returns the members that do not serve the main cluster."""
    since = site.world.now

    def failing() -> list[Host]:
        main = site.main_cluster()
        return [host for host in site.members if host not in main or site.clients.served_at[host] < since]

    site.until(lambda: not any(host.is_running for host in failing()), ROUND_SECONDS)
    return failing()


def recover(site: Site) -> None:
    """Raises Violation."""
    site.take("heal")
    site.take("correct")
    site.take("restore" if site.is_restored_wrongly else "start")
    idle_rounds = 0
    emptied = ""
    for _ in range(ROUNDS + IDLE_ROUNDS):
        failing = _await_service(site)
        if not failing or idle_rounds == IDLE_ROUNDS:
            break
        surplus = " ".join(host.name for host in _surplus(site, failing))
        if surplus and surplus != emptied:  # if they have bootstrapped again, nobody with data is left to stop them
            emptied = surplus
            site.take(f"wipe {surplus}")
            site.take(f"start {surplus}")
        elif _has_lost_quorum(site, failing):
            site.take("restore")
        elif not [host for host in failing if _follow_remedy(site, host)]:
            idle_rounds += 1
            site.wait(1)
            continue
        idle_rounds = 0
    check(not failing, "no service: " + "\n".join(f"{host.name} says {host.lines[-3:]}" for host in failing))
    if not site.has_undetectable_copy:
        for host in site.members:
            _check_writes(site, host)


def _check_writes(site: Site, host: Host) -> None:
    expected = {write.key for write in site.clients.writes if write.cluster == host.facts.cluster}
    found = site.command(host, lambda: call(host, Method.RANGE, pb.RangeRequest(key=b"\0", range_end=b"\0")))
    check(found, f"no service: {host.name} fails a read, and says {host.lines[-2:]}")
    lost = expected - {pair.key for pair in found.kvs}
    check(not lost, f"lost writes: {host.name} lacks {len(lost)}, such as {sorted(lost)[:3]}")
