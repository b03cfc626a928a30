"""The section `everyday`: the load that most clusters have. A few callers, watchers on everything, TLS and users."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from cluster.certificates import issuing
from kvorum import etcd_pb2 as pb
from ops.bench import broadcasts, cores, loads, one_command, rounds
from ops.bench.figures import Goal, Options, Row, Table
from ops.bench.systems import BOTH, Cluster, cpu_seconds, created
from ops.bench.workloads import Plan, Workload

PLAN = Plan(rounds=7, warmup_seconds=0.5, window_seconds=2.0, keys=2000, value_bytes=3000)
USER = "app"
WATCHING_CLIENTS = 1000
METHOD = (
    "Three members with mutual TLS, a user who is not root, and 2,000 keys of 3 KB. An *update* is a get and then a "
    "compare-and-put, while each of the callers' three connections watches all keys with `prev_kv`, and 60 quiet "
    "prefixes. The command is a `get` of `kvorumctl` or `etcdctl`, without TLS."
)
ONE, EIGHT = (Workload("update", callers, f"update, {callers}", connections_per_node=1) for callers in (1, 8))
PACED = replace(ONE, title="update, 50 a second", rate=50)
PAGES = replace(EIGHT, name="page", title="page")


def run(options: Options) -> list[Table]:
    plan = replace(PLAN, rounds=1, window_seconds=0.5) if options.quick else PLAN
    tables = [table(plan, options.directory)]
    small = replace(PLAN, rounds=min(3, plan.rounds), keys=30_000, value_bytes=256)
    with rounds.filled(small, options.directory) as clusters:
        tables.append(cores.table(small, clusters))
        tables.append(broadcasts.table(replace(small, warmup_seconds=2.0), clusters["kvorum"], WATCHING_CLIENTS))
    return tables


def table(plan: Plan, under: Path) -> Table:
    with filled(plan, under) as clusters:
        command = one_command.row(clusters, plan.rounds)
        for cluster in clusters.values():
            enable_users(cluster)
        one, eight, paced, pages = (rounds.alternate(plan, load, clusters) for load in (ONE, EIGHT, PACED, PAGES))
        idle = _in_turns(plan, clusters, lambda cluster: _idle_percent(cluster, plan.window_seconds))
    rows = [
        one.row("updates/s, 1 caller", "/s", lambda turn: turn.per_second, 1.2),
        eight.row("updates/s, 8 callers", "/s", lambda turn: turn.per_second, 1.4),
        paced.row("server CPU time per update, at 50 a second", "µs", lambda turn: turn.window_cpu_us, 0.8),
        pages.row("pages of 20 keys/s, 8 callers", "/s", lambda turn: turn.per_second, 1.4),
        Row("idle: the three members' share of one CPU", "%", *idle, goal=Goal(1)),
        command,
    ]
    return Table("everyday load", METHOD, rows)


@contextmanager
def filled(plan: Plan, under: Path, systems: tuple[str, ...] = BOTH) -> Iterator[dict[str, Cluster]]:
    """Clusters with TLS. Each member also has a plain port, for the set-up."""
    with ExitStack() as stack:
        keys = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=under)))
        _write_certificates(keys)
        clusters = {system: stack.enter_context(created(system, rounds.NODES, under)) for system in systems}
        for cluster in clusters.values():
            _encrypt(cluster, keys)
            cluster.start()
            loads.fill(plan, cluster)
            cluster.wait_quiet()
        yield clusters


def _write_certificates(keys: Path) -> None:
    ca = issuing.make_ca("bench", time.time())
    (keys / "ca.pem").write_bytes(ca.certificate)
    for file, name, hosts in (("member", "member", ["127.0.0.1"]), ("client", USER, [])):
        pair = issuing.issue(ca, name, hosts, now=time.time())
        (keys / f"{file}.pem").write_bytes(pair.certificate)
        (keys / f"{file}.key").write_bytes(pair.key)


def _encrypt(cluster: Cluster, keys: Path) -> None:
    files = {"cert-file": keys / "member.pem", "key-file": keys / "member.key", "trusted-ca-file": keys / "ca.pem"}
    for member in cluster.members:
        member.peer_url, member.load_url = (f"https://{member.address[port]}" for port in ("peer", "relay"))
        member.settings["listen-client-urls"] = f"http://{member.endpoint},{member.load_url}"
        member.settings["listen-peer-urls"] = member.peer_url
        for side in ("", "peer-"):
            member.settings |= {side + name: value for name, value in {**files, "client-cert-auth": "true"}.items()}
    cluster.certificates = keys


def enable_users(cluster: Cluster) -> None:
    """The load generator also reads the key "connected"."""
    call, without_password = cluster.members[0].call, pb.UserAddOptions(no_password=True)
    for name in ("root", USER):
        call("Auth/UserAdd", pb.AuthUserAddRequest(name=name, options=without_password))
        call("Auth/RoleAdd", pb.AuthRoleAddRequest(name=name))
        call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name))
    for key, end in ((b"key-", b"key."), (b"connected", b"")):
        permission = pb.Permission(permType=pb.Permission.READWRITE, key=key, range_end=end)
        call("Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=USER, perm=permission))
    call("Auth/AuthEnable", pb.AuthEnableRequest())


def _in_turns(
    plan: Plan, clusters: Mapping[str, Cluster], measure: Callable[[Cluster], float]
) -> tuple[list[float], list[float]]:
    """etcd's numbers, and kvorum's."""
    found = [(measure(clusters["etcd"]), measure(clusters["kvorum"])) for _ in range(plan.rounds)]
    return [theirs for theirs, _ in found], [ours for _, ours in found]


def _idle_percent(cluster: Cluster, seconds: float) -> float:
    pids = cluster.pids()
    before = cpu_seconds(pids)
    time.sleep(seconds)
    return 100 * (cpu_seconds(pids) - before) / seconds
