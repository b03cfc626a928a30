"""The method table of the client API: what handles each method of kvorum.wire.DEFINITIONS.

A new RPC needs one row:

  - If it only reads or changes the replicated state, the row goes into STORE_METHODS (storage/state/methods.py),
    because every member must apply an entry without this process. The table below includes those rows.
  - If it needs this member (Raft, the clock, files), the row goes into the table below.

cluster/apply/calls/routes.py describes the columns. A method without a row is refused as unimplemented. Watch has none,
because the watch process serves it.
"""

from __future__ import annotations

from cluster.apply.activity import Activity
from cluster.apply.auth.builder import Auth
from cluster.apply.calls.requests import parsed
from cluster.apply.calls.routes import Route, Routes
from cluster.apply.change_feed import ChangeFeedCalls
from cluster.apply.leases.lessor import Lessor
from cluster.apply.maintenance import Maintenance
from cluster.apply.membership import MembershipChanges
from cluster.apply.proposer.callers import Caller
from cluster.apply.reads.browsing import Browser
from cluster.apply.reads.builder import Reads
from cluster.apply.snapshots.sender import Snapshots
from cluster.apply.space.builder import Space
from cluster.apply.space.quota import operators_alarm
from cluster.apply.writes.client_sessions import ClientSessions
from kvorum import etcd_pb2 as pb
from kvorum import wire
from kvorum.wire import Method
from storage.state.methods import STORE_METHODS


def method_table(
    auth: Auth,
    reads: Reads,
    space: Space,
    lessor: Lessor,
    maintenance: Maintenance,
    membership: MembershipChanges,
    snapshots: Snapshots,
    sessions: ClientSessions,
    changes: ChangeFeedCalls,
    activity: Activity,
) -> Routes:
    """The route of every method that a client may call."""
    guard = auth.guard
    passwords = auth.passwords
    reader = reads.reader
    ranges = reads.ranges
    browser = Browser(reads.keyspace, guard.readable)
    store: Routes = {
        method: Route(reads_data=row.reads_data) for method, row in STORE_METHODS.items() if method in wire.METHODS
    }

    def hello(caller: Caller, payload: bytes) -> None:
        maintenance.hello(caller, payload)
        reader.long.negotiate(caller, payload)

    def login(caller: Caller, payload: bytes) -> None:
        auth.root.require_open()  # after "authentication is not enabled", a client would continue without a token
        passwords.login(caller, payload)

    def snapshot(caller: Caller, payload: bytes) -> None:
        caller.principal = snapshots.principal_of(caller, parsed(pb.SnapshotRequest, payload))
        reader.snapshot(caller, payload)

    table: Routes = {
        # Methods that the member serves itself.
        Method.HELLO: Route(call=hello),
        Method.STATUS: Route(call=maintenance.status, check_call=guard.check_status),
        Method.CALLERS: Route(call=activity.callers, needs_current_store=True),
        Method.DEFRAGMENT: Route(call=space.defragmenter.defragment, needs_current_store=True),
        Method.MOVE_LEADER: Route(call=maintenance.move_leader, needs_current_store=True),
        Method.DOWNGRADE: Route(call=maintenance.downgrade),
        Method.SNAPSHOT: Route(call=snapshot, read=snapshots.read, reads_data=True),
        Method.MEMBER_ADD: Route(call=membership.request, read=membership.begin),
        Method.MEMBER_REMOVE: Route(call=membership.request, read=membership.begin),
        Method.MEMBER_UPDATE: Route(call=membership.request, read=membership.begin),
        Method.MEMBER_PROMOTE: Route(call=membership.request, read=membership.begin),
        Method.MEMBER_LIST: Route(
            call=maintenance.member_list, read=maintenance.read_members, needs_current_store=True
        ),
        Method.RANGE_STREAM: Route(
            stream=ranges.handle_record,
            read=ranges.read_part,
            respond=ranges.send_part,
            check_read=guard.check_range,
            reads_data=True,
        ),
        Method.LEASE_KEEP_ALIVE: Route(
            call=lessor.keep_alive, check_call=guard.check_keep_alive, needs_current_store=True
        ),
        Method.LEASE_TIME_TO_LIVE: Route(
            call=lessor.time_to_live,
            read=lessor.read_keys,
            check_read=guard.check_lease_keys,
            needs_current_store=True,
        ),
        Method.LEASE_LEASES: Route(call=lessor.list_leases, read=lessor.read_leases, check_read=guard.check_all_leases),
        Method.SESSION_OPEN: Route(call=sessions.open),
        Method.CHANGES: Route(call=changes.request, read=changes.read_changes, reads_data=True),
        Method.REVISION_TIME: Route(call=changes.request, read=changes.read_times),
        # These three check permissions while they read.
        Method.KEY_HISTORY: Route(call=reader.add, read=browser.key_history, reads_data=True),
        Method.LIST: Route(call=reader.add, read=browser.list_names, reads_data=True),
        Method.USAGE: Route(call=reader.add, read=browser.usage, reads_data=True),
        # Methods of the store to which the member adds a step.
        Method.SESSION_CLOSE: store[Method.SESSION_CLOSE]._replace(call=sessions.close),
        Method.RANGE: store[Method.RANGE]._replace(check_read=guard.check_range),
        Method.HASH: store[Method.HASH]._replace(call=reader.hash),
        Method.HASH_KV: store[Method.HASH_KV]._replace(call=reader.hash),
        Method.ALARM: store[Method.ALARM]._replace(prepare=operators_alarm),
        Method.LEASE_GRANT: store[Method.LEASE_GRANT]._replace(prepare=lessor.complete_grant),
        Method.AUTHENTICATE: store[Method.AUTHENTICATE]._replace(read=login, needs_origin=True),
        Method.USER_ADD: store[Method.USER_ADD]._replace(call=passwords.request),
        Method.USER_CHANGE_PASSWORD: store[Method.USER_CHANGE_PASSWORD]._replace(call=passwords.request),
    }
    return store | table
