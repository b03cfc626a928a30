"""The tests of earlier releases that need not pass. Paths are below tests/.

There are two reasons: the test expects a wrong result that was corrected, or it uses internals. Any other failure is a
broken program, and the code must change. An entry that no longer applies fails the run.
"""

from __future__ import annotations

from tests.releases.old_tests.verdict import Excepted, Reason

BOTH = ("0.3.0", "0.4.0")

FAILING = (
    *(
        Excepted(
            ("0.3.0",),
            f"java::ClientTest.{name}",
            Reason.INTERNALS,
            "It calls the package-private class Members.",
            "io.kvorum.Members.next()",
        )
        for name in ("endpointsKeepTheirOrderUnlessSpread", "everyAddressOfANameHasItsTurnHoweverManyConnectionsFail")
    ),
    Excepted(
        ("0.3.0",),
        "java::ClientTest.namespacesNestAndClosingOneLeavesTheClientOpen",
        Reason.INTERNALS,
        "Its last assertion calls the package-private class Namespace.",
        "ClientTest.java:113",
    ),
)
"""On today's clients and commands."""

FAILING_WITH_OLD_CLIENTS: tuple[Excepted, ...] = ()
"""On the release's own clients and today's server."""

OF_INTERNALS = {
    "bindings/test_interface.py": "tests.releases.compatibility",
    "cli/test_salvage.py": "storage.keyspace",
    "cli/test_tools_on_damaged_store.py": "storage.keyspace",
    "client/test_channel.py": "kvorum.core.channel",
    "client/test_channel_at_random.py": "kvorum.core.channel",
    "client/test_chunks.py": "kvorum.core.chunks",
    "client/test_diagnosis.py": "kvorum.overview.diagnosis",
    "client/test_json_codec.py": "kvorum.json_codec",
    "client/test_lookup.py": "kvorum._lookup",
    "client/test_printable.py": "kvorum._printable",
    "client/test_progress.py": "kvorum._cli",
    "client/test_publications.py": "kvorum.core.publications",
    "client/test_quorum.py": "kvorum.overview.quorum",
    "client/test_sessions_at_random.py": "kvorum.core.session",
    "client/test_time_marks.py": "kvorum._time_marks",
    "client/test_watch.py": "kvorum.core.watch_channel",
    "system/operations/test_etcdutl_restore.py": "cluster.startup.data_dir",
}
"""Files that do not run, each with a module on whose private names its tests are built."""

MOVED = {
    "0.3.0": {
        "cluster.apply.session.store_health": "cluster.apply.proposer.store_health",
        "cluster.monitoring.status_page": "cluster.supervisor.monitoring.status_page",
    },
}
"""Private modules that shared test code imports, with their present names. An alias keeps its users running."""
