"""Maintenance commands: endpoint health, status and hashkv, defrag, move-leader, downgrade, alarm list and disarm.

Each endpoint gets its own client without failover, so the output always describes that node. With --cluster
a command fails unless it has reached every member (targets.py).
"""

from __future__ import annotations

import contextlib
import sys
from time import perf_counter_ns

import click

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.threads import parallel_map
from kvorum.core import api
from kvorum.ctl.base import environment, go_format, long_calls
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Group, Settings, with_settings
from kvorum.ctl.base.parameter_types import Revision
from kvorum.ctl.base.printer import EndpointHash, EndpointStatus, Health
from kvorum.ctl.cluster.member_names import member_id
from kvorum.ctl.cluster.targets import Target, addresses_of, member_client, targets
from kvorum.sync.client import Client

_CLUSTER = "Use all members of the cluster instead of --endpoints, and fail if one is unreachable."
cluster_flag = click.option("--cluster", is_flag=True, default=None, help=_CLUSTER)


@click.group("endpoint", cls=Group, short_help="Shows the health, status and hash of endpoints")
@click.option("--cluster", is_flag=True, envvar=environment.variables("cluster"), help=_CLUSTER)
@click.pass_context
def endpoint(ctx: click.Context, cluster: bool) -> None:
    """Shows the health, the status or the keyspace hash of each endpoint."""
    ctx.meta["cluster"] = cluster


@endpoint.command("health", cls=Command, short_help="Checks whether endpoints can serve reads")
@cluster_flag
@with_settings
def health(settings: Settings, cluster: bool | None) -> None:
    """Performs a linearizable read at each endpoint. Exits with 1 if a read fails or if an alarm is active."""
    printer = settings.printer()
    printer.refuse("protobuf")
    chosen = targets(settings, cluster)
    found = parallel_map(lambda one: _health(settings, one), chosen.all)
    printer.health(found)
    sick = [one for one in found if not one.healthy]
    if printer.format == "simple":
        for one in sick:
            print(f"{one.endpoint} is unhealthy: failed to commit proposal: {one.error}", file=sys.stderr)
    chosen.fail_on_conflicts()
    if sick:
        raise Failure(Exit.ERROR, "unhealthy cluster")


def _health(settings: Settings, target: Target) -> Health:
    if target.error:
        return Health(target.endpoint, False, 0, target.error)
    begun = perf_counter_ns()
    error = ""
    try:
        with target.client(settings) as client:
            error = _health_error(client)
    except errors.KvorumError as failure:
        error = failure.text
    return Health(settings.protocols.shown(target.endpoint), not error, perf_counter_ns() - begun, error)


def _health_error(client: Client) -> str:
    """The reason why a node is unhealthy, or "" if it is healthy."""
    # A user's lack of permission has gone through consensus like any other response, so the node is healthy.
    with contextlib.suppress(errors.PermissionDenied):
        client.get("health")
    try:
        alarms = client.alarm_response().alarms
    except errors.KvorumError:
        return "Unable to fetch the alarm list"
    kinds = [go_format.alarm_name(one) if one.alarm in (pb.NOSPACE, pb.CORRUPT) else "UNKNOWN" for one in alarms]
    return "Active Alarm(s): " + "".join(f"{kind} " for kind in kinds) if kinds else ""


@endpoint.command("status", cls=Command, short_help="Prints the status of endpoints")
@cluster_flag
@with_settings
def status(settings: Settings, cluster: bool | None) -> None:
    """Prints the status of each endpoint: endpoint, ID, version, storage version, db size, in use, percentage not in
    use, quota, is leader, is learner, raft term, raft index, raft applied index, errors, downgrade target version,
    downgrade enabled.
    """
    printer = settings.printer()
    printer.refuse("protobuf")
    found: list[EndpointStatus] = []
    failed = False
    chosen = targets(settings, cluster)
    for one in chosen.all:
        try:
            with one.client(settings) as client:
                response = client.status_response()
            found.append(EndpointStatus(settings.protocols.shown(one.endpoint), response))
        except errors.KvorumError as error:
            failed = True
            print(f"Failed to get the status of endpoint {one.endpoint} ({error.text})", file=sys.stderr)
    printer.status(found)
    chosen.fail_on_conflicts()
    if failed:
        click.get_current_context().exit(Exit.ERROR)


@endpoint.command("hashkv", cls=Command, short_help="Prints the KV history hash of endpoints")
@cluster_flag
@click.option("--rev", default=0, type=Revision(), help="Hash the history up to this revision.  [default: the latest]")
@with_settings
def hashkv(settings: Settings, cluster: bool | None, rev: int) -> None:
    """Prints a hash of the keys and their history for each endpoint: endpoint, hash, revision. Endpoints with the same
    revision and compact revision must report the same hash."""
    printer = settings.printer()
    printer.refuse("protobuf")
    found: list[EndpointHash] = []
    last: errors.KvorumError | None = None
    chosen = targets(settings, cluster)
    for one in chosen.all:
        try:
            with one.client(settings) as client:
                shown = settings.protocols.shown(one.endpoint)
                response = long_calls.call(settings, client, api.hash_kv(rev), f"Hashing {shown}")
            found.append(EndpointHash(shown, response))
        except errors.KvorumError as error:
            last = error
            print(f"Failed to get the hash of endpoint {one.endpoint} ({error.text})", file=sys.stderr)
    printer.hashes(found)
    chosen.fail_on_conflicts()
    if last is not None:
        raise Failure(Exit.ERROR, last.text)


@click.command("defrag", cls=Command, short_help="Defragments the storage of endpoints")
@cluster_flag
@with_settings
def defrag(settings: Settings, cluster: bool | None) -> None:
    """Frees the disk space of deleted and compacted data at each endpoint. Reads and writes are not blocked."""
    settings.ignore_format()
    failed = False
    chosen = targets(settings, cluster)
    for one in chosen.all:
        begun = perf_counter_ns()
        error = ""
        try:
            with one.client(settings) as client:
                label = f"Defragmenting {settings.protocols.shown(one.endpoint)}"
                long_calls.call(settings, client, api.defragment(), label)
        except errors.KvorumError as failure:
            failed = True
            error = failure.text
        took = go_format.duration(perf_counter_ns() - begun)
        if error:
            print(f"Failed to defragment etcd member[{one.endpoint}]. took {took}. ({error})", file=sys.stderr)
        else:
            print(f"Finished defragmenting etcd member[{settings.protocols.shown(one.endpoint)}]. took {took}")
    chosen.fail_on_conflicts()
    if failed:
        click.get_current_context().exit(Exit.ERROR)


@click.command("move-leader", cls=Command, short_help="Transfers leadership to another member")
@click.argument("words", nargs=-1, metavar="MEMBER")
@with_settings
def move_leader(settings: Settings, words: tuple[str, ...]) -> None:
    """Transfers leadership to MEMBER: a name, or an ID as `member list` prints it. The endpoint does not have to
    be the current leader."""
    if len(words) != 1:
        raise Failure(Exit.BAD_ARGS, "move-leader command needs 1 argument")
    printer = settings.printer()
    printer.refuse("fields", "table")
    with settings.connected() as client:
        target = member_id(client, words[0])
        own = client.status_response()
        leader = own.leader
        # The request goes to the leader. Collect the addresses that may lead to it.
        leader_addresses = [client.via] if leader == own.header.member_id else []
        leader_addresses += addresses_of(settings, client, leader)
    if not leader_addresses:
        raise Failure(Exit.BAD_ARGS, f"no leader endpoint given at [{' '.join(settings.endpoints)}]")
    with member_client(settings, leader, [*leader_addresses, *settings.endpoints]) as client:
        answer = client.move_leader(target)
    printer.changed(answer, f"Leadership transferred from {leader:x} to {target:x}")


@click.group("downgrade", cls=Group, short_help="Sends downgrade requests, which kvorum refuses")
def downgrade() -> None:
    """Sends etcd's downgrade requests. kvorum does not support downgrades, and refuses them all."""


def _downgrade(settings: Settings, action: str, version: str = "") -> None:
    printer = settings.printer()
    printer.refuse("fields", "table")
    with settings.connected() as client:
        answer = client.downgrade(action, version)
    printer.changed(answer, f"Downgrade {action} success, cluster version {answer.version}")


@downgrade.command("validate", cls=Command, short_help="Checks whether a downgrade is possible")
@click.argument("version", metavar="TARGET_VERSION")
@with_settings
def downgrade_validate(settings: Settings, version: str) -> None:
    """Checks whether the cluster can be downgraded to TARGET_VERSION (MAJOR.MINOR). kvorum refuses every target."""
    _downgrade(settings, "validate", version)


@downgrade.command("enable", cls=Command, short_help="Requests a downgrade")
@click.argument("version", metavar="TARGET_VERSION")
@with_settings
def downgrade_enable(settings: Settings, version: str) -> None:
    """Requests a downgrade to TARGET_VERSION (MAJOR.MINOR). kvorum refuses every target."""
    _downgrade(settings, "enable", version)


@downgrade.command("cancel", cls=Command, short_help="Cancels the ongoing downgrade")
@with_settings
def downgrade_cancel(settings: Settings) -> None:
    """Cancels the downgrade in progress. kvorum never has one, so this always fails."""
    _downgrade(settings, "cancel")


@click.group("alarm", cls=Group, short_help="Lists and disarms alarms")
def alarm() -> None:
    """Lists and disarms alarms. While an alarm is active, the cluster refuses writes."""


@alarm.command("list", cls=Command, short_help="Lists all alarms")
@with_settings
def alarm_list(settings: Settings) -> None:
    """Prints the active alarms: member ID and type."""
    printer = settings.printer()
    with settings.connected() as client:
        printer.alarms(client.alarm_response())


@alarm.command("disarm", cls=Command, short_help="Disarms all alarms")
@with_settings
def alarm_disarm(settings: Settings) -> None:
    """Disarms all active alarms and prints them. If the cause remains, a member raises its alarm again."""
    printer = settings.printer()
    with settings.connected() as client:
        gone = pb.AlarmResponse()
        for one in client.alarm_response().alarms:
            gone.alarms.extend(client.alarm_response("deactivate", one.memberID, one.alarm).alarms)
        printer.alarms(gone)
