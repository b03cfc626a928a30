"""Two clusters with equal cluster and member IDs, as default settings give them."""

from __future__ import annotations

from pathlib import Path

import kvorum
from tests.system.harness.cluster import Cluster
from tests.system.harness.commands import kvorumctl
from tests.timing import HANG_SECONDS


def test_a_client_url_never_leads_to_the_native_port_of_its_twin(tmp_path: Path) -> None:
    """The named node advertises the other's native port, as one in a container does with the default port."""
    peer_url = "http://twin.invalid:2380"
    twin = {"name": "twin", "initial-advertise-peer-urls": peer_url, "initial-cluster": f"twin={peer_url}"}
    twin["initial-cluster-token"] = "twins"
    with (
        Cluster(tmp_path / "local", 1, twin) as local,
        Cluster(tmp_path / "named", 1, twin | {"advertise-native-url": f"tcp://{local.endpoint(0)}"}) as named,
        kvorum.client(local.endpoint(0), timeout=HANG_SECONDS) as at_local,
    ):
        url = f"http://{named.gateway(0).removeprefix('http://')}"
        with kvorum.client(url, timeout=HANG_SECONDS) as client:
            header = client.put("k", "named").header
        assert at_local.get("k") == (None, None)
        other = at_local.put("k", "local").header
        assert (header.cluster_id, header.member_id) == (other.cluster_id, other.member_id)
        assert kvorumctl(url, f"--dial-timeout={HANG_SECONDS}s", "get", "k").out == "k\nnamed\n"
