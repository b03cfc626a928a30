"""The tests of earlier releases that need not pass. Paths are below tests/.

There are two reasons: the test expects a wrong result that was corrected, or it uses internals beside public behaviour
(selection.py omits the tests of internals alone). Any other failure is a broken program, and the code must change. An
entry that no longer applies fails the run.
"""

from __future__ import annotations

from tests.releases.old_tests.verdict import ENDLESS, Excepted, Reason

FAILING = (
    Excepted(
        ("0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"),
        "client/test_protocol.py::test_every_error_is_on_the_page_with_its_class[KeyRefused-refused]",
        Reason.INTERNALS,
        "It finds the private class of a refused CURVE key by reflection, and takes it for an error of a node.",
        "assert None",
    ),
    Excepted(
        ("0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"),
        "client/test_top.py::test_the_numbers_follow_from_two_surveys",
        Reason.CORRECTED,
        "The revision had separators, with which --revision takes it for a list.",
        "revision 70,000",
    ),
    Excepted(
        ("0.7.0",),
        "system/client/test_files.py::test_the_commands_of_the_manual",
        Reason.CORRECTED,
        "A plan printed its values into logs. Without a terminal or --diff, it now prints their sizes.",
        "manual.blocks",
    ),
    Excepted(
        ("0.7.0",),
        "system/client/test_undo.py::test_the_commands_of_the_manual",
        Reason.CORRECTED,
        "A plan printed its values into logs. Without a terminal or --diff, it now prints their sizes.",
        "manual.blocks",
    ),
    Excepted(
        ("0.3.0", "0.4.0", "0.5.0", "0.6.0"),
        "client/test_ctl_undo.py::test_the_advice_to_resume_gives_a_valid_command",
        Reason.INTERNALS,
        "It calls kvorum.ctl.undo._apply() with a mock of a plan, which is now also asked for its written revisions.",
        "no active click context",
    ),
    Excepted(
        ("0.6.0",),
        "bindings/test_client_urls.py::test_an_ambiguous_join_grants_nothing_and_leaves_the_queue",
        Reason.CORRECTED,
        "A lost join raised Ambiguous. Now it is resolved, and the contender waits for its turn.",
        ENDLESS,
    ),
    Excepted(
        ("0.6.0",),
        "bindings/test_client_urls.py::test_an_ambiguous_release_is_finished_and_ends_no_later_turn",
        Reason.CORRECTED,
        "A lost release raised Ambiguous. Now it is resolved.",
        'assert release.failure().kind == "ambiguous"',
    ),
    Excepted(
        ("0.6.0",),
        "system/client/test_files.py::test_a_copy_has_the_same_bytes_and_a_second_import_writes_nothing",
        Reason.INTERNALS,
        "Its last line lists the directory of an import's saved plan. An import now saves none.",
        "FileNotFoundError",
    ),
    Excepted(
        ("0.6.0",),
        "system/client/test_files.py::test_permissions_are_obeyed",
        Reason.CORRECTED,
        "The command that an import printed also reverted the writes of others. It now names the import's revisions.",
        "--to-revision",
    ),
    Excepted(
        ("0.6.0",),
        "system/client/test_files.py::test_the_commands_of_the_manual",
        Reason.CORRECTED,
        "The command that an import printed also reverted the writes of others. It now names the import's revisions.",
        "manual.blocks",
    ),
    Excepted(
        ("0.3.0", "0.4.0", "0.5.0", "0.6.0"),
        "system/client/test_undo.py::test_the_commands_of_the_manual",
        Reason.CORRECTED,
        "The way back that an undo printed also reverted the writes of others. It now names the undo's revisions.",
        "manual.blocks",
    ),
    Excepted(
        ("0.3.0", "0.4.0", "0.5.0"),
        "client/test_ctl.py::test_a_script_prints_the_recorded_output[refused]",
        Reason.CORRECTED,
        "A member's name got the error of a parser of numbers. An unknown name now lists the members. Before 0.5.0, "
        "--auth-jwt-token and --cacert were also refused.",
        "no member has the name or ID",
    ),
    Excepted(
        ("0.5.0",),
        "client/test_grpc_dialing.py::test_the_default_endpoint_is_shown_with_the_port_that_responded",
        Reason.CORRECTED,
        "The default endpoint led to an etcd while kvorum was stopped. Now the command waits for kvorum.",
        ENDLESS,
    ),
    Excepted(
        ("0.3.0",),
        "system/client/test_aiorecipes.py::test_an_exception_in_a_views_callback_ends_it_and_is_raised",
        Reason.CORRECTED,
        "A view that a callback had ended returned old values without an error. It now reports that and goes on.",
        "DID NOT RAISE",
    ),
    Excepted(
        ("0.3.0",),
        "java::ClientTest.namespacesNestAndClosingOneLeavesTheClientOpen",
        Reason.CORRECTED,
        "The range of all keys of a namespace omitted the key that equals its prefix.",
        "ClientTest.java:113",
    ),
    Excepted(
        ("0.4.0",),
        "system/client/test_lock_owners.py::test_a_third_thread_cannot_use_a_shared_lock",
        Reason.CORRECTED,
        "Another thread was refused the only acquisition, which it could use in 0.3.0.",
        "DID NOT",
    ),
    Excepted(
        ("0.4.0",),
        "system/client/test_recipe_faults.py::test_a_timeout_bounds_each_wait_in_an_outage",
        Reason.INTERNALS,
        "It patches a name in kvorum.sync.watch. It also expects an outage to read as a taken lock, which was wrong.",
        "no attribute 'with_grace'",
    ),
    Excepted(
        ("0.3.0",),
        "java::ClientTest.endpointsKeepTheirOrderUnlessSpread",
        Reason.INTERNALS,
        "It uses the package-private class Members.",
        "io.kvorum.Members.next()",
    ),
    Excepted(
        ("0.3.0",),
        "java::ClientTest.everyAddressOfANameHasItsTurnHoweverManyConnectionsFail",
        Reason.INTERNALS,
        "It uses the package-private class Members.",
        "io.kvorum.Members.next()",
    ),
    Excepted(
        ("0.3.0", "0.4.0"),
        "client/test_ctl_flags.py::test_every_global_flag_is_read_or_refused",
        Reason.INTERNALS,
        "It compares the flags with the fields of kvorum.ctl.options.Settings.",
        "Extra items in the left set",
    ),
    Excepted(
        ("0.3.0", "0.4.0"),
        "client/test_ctl_flags.py::test_one_environment_serves_both_tools",
        Reason.INTERNALS,
        "It calls kvorum.ctl.environment.unused() with a list of settings that lacks those for TLS.",
        "'ETCDCTL_CACERT' != 'ETCDCTL_TYPO'",
    ),
    Excepted(
        ("0.3.0",),
        "system/client/test_kvorumctl.py::test_the_same_commands_print_the_same_and_exit_alike[users]",
        Reason.CORRECTED,
        "It expects a password to be cut silently. Since 0.3.0 itself there is a warning.",
        "Left contains one more item: ('user add y --interactive=false'",
    ),
    Excepted(
        ("0.3.0",),
        "system/client/test_kvorumctl.py::test_watches_that_are_typed_print_what_etcdctl_prints[-w fields]",
        Reason.CORRECTED,
        "It expects the Revision of 0 that etcdctl 3.5 prints. Since 0.3.0 itself it is omitted, as in 3.7.",
        "code: -9 != 3",
    ),
    Excepted(
        ("0.3.0",),
        "system/client/test_kvorumctl.py::test_watches_end_as_those_of_etcdctl[watch gone --rev 1 -w fields-]",
        Reason.CORRECTED,
        "It expects the Revision of 0 that etcdctl 3.5 prints. Since 0.3.0 itself it is omitted, as in 3.7.",
        '"Revision" : 0',
    ),
    Excepted(
        ("0.3.0",),
        "system/client/test_kvorumctl.py::test_watches_end_as_those_of_etcdctl[watch b a -w fields-]",
        Reason.CORRECTED,
        "It expects the Revision of 0 that etcdctl 3.5 prints. Since 0.3.0 itself it is omitted, as in 3.7.",
        '"Revision" : 0',
    ),
    Excepted(
        ("0.3.0",),
        "system/operations/test_cli.py::test_invalid_settings_are_refused_with_the_reason_and_code_64"
        "[arguments9-required: --data-dir]",
        Reason.CORRECTED,
        "`kvorum local` was refused without --data-dir. Now it runs on the default ports until it is stopped.",
        ENDLESS,
    ),
    Excepted(
        ("0.3.0", "0.4.0"),
        "client/test_ctl_flags.py::test_it_is_refused"
        "[make-mirror x --dest-insecure-transport=false-CURVE instead of TLS]",
        Reason.CORRECTED,
        "TLS to a mirror's destination was refused. Now the mirror runs until it is stopped.",
        ENDLESS,
    ),
    Excepted(
        ("0.3.0", "0.4.0"),
        "system/client/test_undo.py::test_bad_arguments[diff --prefix a --from 100d-1---archive]",
        Reason.CORRECTED,
        "A time before the first write was reported as lost history. Now it means the empty cluster.",
        "assert (0, '') == (1, '')",
    ),
    Excepted(
        ("0.3.0", "0.4.0"),
        "system/operations/test_snapshot.py::test_a_full_disk_refuses_snapshots_and_disturbs_no_other_client",
        Reason.CORRECTED,
        "A snapshot was refused with 20 MiB free on a disk of 400 MiB, although it fits. The test waits for that.",
        ENDLESS,
    ),
    Excepted(
        ("0.5.0",),
        "cli/test_image.py::test_a_member_with_data_or_of_an_existing_cluster_needs_no_snapshot",
        Reason.INTERNALS,
        "It calls cluster.cli.image._has_data(), with a constant that it reaches through that module's imports.",
        "no attribute 'data_dir'",
    ),
    Excepted(
        ("0.6.0",),
        "cli/test_image.py::test_a_member_with_data_or_of_an_existing_cluster_needs_no_snapshot",
        Reason.INTERNALS,
        "It calls cluster.cli.image._has_data(), with a constant that it reaches through that module's imports.",
        "no attribute 'files'",
    ),
)
"""On today's clients and commands."""

FAILING_WITH_OLD_CLIENTS: tuple[Excepted, ...] = ()
"""On the release's own clients and today's server."""

_SNAPSHOTS_MAX = {"cluster.apply.snapshots.sender:SNAPSHOTS_MAX": "storage.sizes.memory:SIZES.exports"}
_DATA_DIR = {"cluster.startup.data_dir": "cluster.datadir.data_dir"}
_SHARED = {f"kvorum._{name}": f"kvorum._shared.{name}" for name in ("bbolt", "cli", "durations")}
_SOCKETS = {"kvorum.transport": "kvorum._connections.sockets"}
_RECOVERY = {f"cluster.startup:{name}": f"cluster.datadir.{name}" for name in ("force_new_cluster", "whole_log")}
_PRESENCE = {
    "cluster.startup.join": "cluster.ipc.join",
    "cluster.startup.join:PRESENCE_SECONDS": "cluster.config.peer_network:PRESENCE_SECONDS",
}


def _connections(names: str) -> dict[str, str]:
    return {f"kvorum._{name}": f"kvorum._connections.{name}" for name in names.split()}


MOVED = {
    "0.3.0": {
        "cluster.apply.session.store_health": "cluster.apply.proposer.store_health",
        "cluster.monitoring.status_page": "cluster.supervisor.monitoring.status_page",
        **_SNAPSHOTS_MAX,
        **_SHARED,
        **_SOCKETS,
        **_PRESENCE,
        **_connections("resolver"),
    },
    "0.4.0": _SNAPSHOTS_MAX | _DATA_DIR | _SHARED | _SOCKETS | _PRESENCE | _connections("lookup resolver"),
    "0.5.0": _DATA_DIR | _SHARED | _SOCKETS | _RECOVERY | _PRESENCE | _connections("lookup resolver grpc"),
    "0.6.0": _PRESENCE | _connections("lookup resolver grpc sockets etcd3"),
}
"""Private modules, and private names as module:name, that tests of public behaviour import, each with its present
name. An alias keeps those tests running."""

STUBBED = {"0.3.0": {"tests.system.faults.test_failpoints": "FailpointCluster"}}
"""Test modules whose import reads the server's sources, each with a class that the selected tests import indirectly
and never use."""
