"""A wait for a lock or for leadership that begins while no member is reachable."""

import time

import pytest

from tests.bindings.driver import Handle
from tests.bindings.locks import is_held
from tests.support.relay import Relay
from tests.timing import slowness


@pytest.mark.routes("native")
def test_only_nodes_unlimited_waits_outlast_an_outage(route, connect, cluster, prefix):
    """The other waits fail with the outage, and none reports the lock as taken."""
    timeout = 0.5 * slowness()
    with Relay(cluster.endpoint(0)) as relay:
        outlasting, failing = [], []
        with relay.outage():
            for language in route.languages:
                client = connect(language, [relay.address], discover=False, timeout_ms=round(timeout * 1000))
                for op in "lock", "campaign", "try_lock":
                    wait = Handle(client, op, name=prefix + f"{language}-{op}".encode(), value=b"v", ttl=60)
                    (outlasting if language == "node" and op != "try_lock" else failing).append(wait)
            for wait in failing:
                assert wait.created.failure().kind == "unavailable"
            time.sleep(timeout)
            assert not any(wait.created.done() for wait in outlasting)
        for wait in outlasting:
            wait.created.answer()
            assert is_held(wait)
            wait.end()
