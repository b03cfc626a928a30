"""Behind a tunnel, kvorumctl leaves alone a local cluster that has the same IDs (docs/internals/client-design.md)."""

import pytest

from tests.support.backup_agents import agent, await_backup
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster, eventually
from tests.system.harness.twins import admin, await_timeline, twin_of

pytestmark = pytest.mark.soak


def test_the_backup_agent_waits_for_its_tunnel_beside_a_local_node(tmp_path):
    archive = tmp_path / "archive"
    with (
        Cluster(tmp_path / "local", nodes=1) as local,
        Relay(local.endpoint(0), records=True) as advertised,
        twin_of(local, tmp_path / "remote", settings={"advertise-native-url": f"tcp://{advertised.address}"}) as remote,
        Relay(remote.endpoint(0)) as tunnel,
        admin(remote.endpoint(0)) as client,
    ):
        await_timeline(local.endpoint(0))
        with agent(tunnel.address, archive) as process:
            await_backup(archive, client.put("k", "before").header.revision)
            advertised.seen.clear()
            with tunnel.outage():
                eventually(lambda: process.poll() or advertised.seen.count(b"kvorum-python") >= 5, what="attempts")
                assert process.poll() is None
            await_backup(archive, client.put("k", "after").header.revision)
