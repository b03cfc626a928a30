"""Separates the tests of a release that guard public behaviour from those of internals. Paths are below tests/.

A test of internals builds private objects and examines them. It says nothing about a user's program, and would only
hinder a change of those objects, so only its present version runs. A test stays if it uses a client or a command, even
with a shortened private timeout, or if it checks a command's flags or output through a private function. Every file
that is not listed here runs whole.
"""

from __future__ import annotations

import re
from pathlib import Path

OF_INTERNALS = {
    "bindings/test_interface.py": ("tests.releases.compatibility",),
    "cli/test_salvage.py": ("storage.keyspace",),
    "cli/test_tools_on_damaged_store.py": ("storage.keyspace",),
    "client/test_channel.py": ("kvorum.core.channel",),
    "client/test_channel_at_random.py": ("kvorum.core.channel",),
    "client/test_chunks.py": ("kvorum.core.chunks",),
    "client/test_diagnosis.py": ("kvorum.overview.diagnosis",),
    "client/test_json_codec.py": ("kvorum.json_codec",),
    "client/test_lease.py": ("kvorum.core.lease",),
    "client/test_lookup.py": ("kvorum._lookup", "kvorum._connections.lookup"),
    "client/test_namespace.py": ("kvorum.core.namespace",),
    "client/test_printable.py": ("kvorum._printable", "kvorum._shared.printable"),
    "client/test_progress.py": ("kvorum._cli", "kvorum._shared.cli"),
    "client/test_publications.py": ("kvorum.core.publications",),
    "client/test_quorum.py": ("kvorum.overview.quorum",),
    "client/test_range_stream.py": ("kvorum.core.range_stream",),
    "client/test_sessions_at_random.py": ("kvorum.core.session",),
    "client/test_survey.py": ("kvorum.overview.survey",),
    "client/test_time_marks.py": ("kvorum._time_marks", "kvorum._shared.time_marks"),
    "client/test_watch.py": ("kvorum.core.watch_channel",),
    "client/test_watch_at_random.py": ("kvorum.core.watch",),
    "client/test_watch_failover.py": ("kvorum.core.watch_channel", "kvorum.core.watch"),
    "system/operations/test_etcdutl_restore.py": ("cluster.startup.data_dir", "cluster.datadir.data_dir"),
    "system/operations/test_restore_refusals.py": ("cluster.startup.data_dir", "cluster.datadir.data_dir"),
}
"""Files that do not run, each with a module on whose private names its tests are built, under each name it has had."""

PUBLIC_TESTS = {
    "client/test_cancellation.py": (
        "test_the_synchronous_client_cancels_at_the_deadline",
        "test_the_synchronous_client_cancels_when_it_is_interrupted",
        "test_cancelled_tasks_cancel_their_reads_in_bounded_batches",
    ),
    "client/test_endpoints.py": (
        "test_an_endpoint_may_leave_out_scheme_and_port",
        "test_endpoints_are_separated_by_commas_or_a_list_and_duplicates_are_dropped",
        "test_a_malformed_endpoint_is_refused",
        "test_an_empty_list_of_endpoints_is_refused",
        "test_the_arguments_of_python_etcd3_name_an_endpoint",
        "test_wrong_arguments_of_python_etcd3_are_named",
    ),
    "client/test_failover.py": (
        "test_a_member_without_a_leader_is_left",
        "test_a_frozen_address_is_passed_over",
        "test_a_learner_is_passed_over_unless_all_are_learners",
        "test_a_learner_behind_a_shared_name_is_passed_over",
        "test_a_wrong_certificate_is_reported_only_if_no_address_has_a_right_one",
        "test_one_wrong_certificate_does_not_make_an_outage_of_the_others_final",
        "test_clients_spread_over_the_addresses_and_watch_where_they_call",
        "test_a_watch_outlasts_a_refused_certificate",
    ),
    "client/test_login.py": (
        "test_a_user_needs_a_password",
        "test_calls_watches_and_leases_go_on_when_the_token_has_ended",
        "test_a_watch_ends_when_the_password_has_changed",
        "test_many_threads_log_in_once",
        "test_a_wrong_password_and_none",
        "test_the_asyncio_client_does_the_same",
        "test_a_token_that_one_member_gave_is_used_at_the_next",
    ),
    "client/test_routes.py": (
        "test_every_address_of_a_name_is_tried",
        "test_a_silent_name_server_blocks_nothing_and_costs_one_thread",
        "test_watches_fail_when_the_cluster_has_gone_back",
        "test_an_iteration_after_a_failed_start_does_not_wait_for_ever",
        "test_a_blocked_callback_holds_up_no_iterator",
        "test_any_exception_of_a_callback_is_reported",
    ),
    "client/test_sessions.py": (
        "test_the_synchronous_client_retries_and_closes_its_session",
        "test_the_asyncio_client_retries_and_closes_its_session",
        "test_a_forked_child_neither_uses_nor_closes_the_session",
    ),
}
"""Of these files only the listed tests run, which use a client or check its arguments. The others drive the state
machines of kvorum.core."""


def omitted_tests(file: str, tree: Path) -> list[str]:
    """The tests of internals in a file that runs, as FILE::FUNCTION."""
    if file not in PUBLIC_TESTS:
        return []
    names = re.findall(r"^(?:async )?def (test_\w+)", (tree / "tests" / file).read_text(), re.M)
    return [f"{file}::{name}" for name in names if name not in PUBLIC_TESTS[file]]
