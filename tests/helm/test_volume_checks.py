"""The templates that look up objects, with a server that answers as Kubernetes does."""

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.helm.chart import Helm, Refused, hook, only, pod_of

pytestmark = pytest.mark.soak

OWNER = {"meta.helm.sh/release-name": "kvorum", "meta.helm.sh/release-namespace": "store"}
KINDS = {
    "v1": ["ConfigMap", "PersistentVolumeClaim", "Service"],
    "apps/v1": ["StatefulSet"],
    "policy/v1": ["PodDisruptionBudget"],
}


def root_of(version):
    return "/api/v1" if version == "v1" else f"/apis/{version}"


def discovery():
    groups = [
        {"name": name, "versions": [{"groupVersion": f"{name}/v1", "version": "v1"}]} for name in ("apps", "policy")
    ]
    pages = {
        "/version": {"major": "1", "minor": "33", "gitVersion": "v1.33.0"},
        "/api": {"versions": ["v1"]},
        "/apis": {"groups": groups},
    }
    for version, kinds in KINDS.items():
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True} for kind in kinds]
        pages[root_of(version)] = {"groupVersion": version, "resources": resources}
    return pages


def path_of(item):
    return f"{root_of(item['apiVersion'])}/namespaces/store/{item['kind'].lower()}s/{item['metadata']['name']}"


@pytest.fixture(scope="module", params=["3.14", "4"])
def helm(request):
    return Helm(request.param)


@pytest.fixture
def render_over(helm, tmp_path, monkeypatch):
    """Renders values while the given objects exist."""
    pages = discovery()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            page = pages.get(self.path.partition("?")[0])
            self.send_response(200 if page else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(page).encode() if page else b"")

        def log_message(self, *arguments):
            pass

    def render(objects, values):
        for item in objects:
            item["metadata"].setdefault("annotations", {}).update(OWNER)
            pages[path_of(item)] = item
        address = f"--kube-apiserver=http://127.0.0.1:{server.server_port}"
        return helm.render(values, "--dry-run=server", "--disable-openapi-validation", address)

    (tmp_path / "config").touch(0o600)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    monkeypatch.setenv("KUBECACHEDIR", str(tmp_path))
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield render
        server.shutdown()


@pytest.mark.parametrize(
    ("size", "stored"), [("16Gi", "16Gi"), ("1.5Gi", "1536Mi"), ("1.1G", "1100M"), ("2.2Gi", "2362232012800m")]
)
def test_a_size_is_compared_with_the_form_that_kubernetes_stores(helm, render_over, size, stored):
    values = {"storage": {"size": size}}
    members = only(helm.render(values), "StatefulSet")
    members["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] = stored
    assert render_over([members], values)
    with pytest.raises(Refused, match="cannot shrink"):
        render_over([members], {"storage": {"size": "1Gi"}})
    with pytest.raises(Refused, match="To enlarge the volumes"):
        render_over([members], {"storage": {"size": "17Gi"}})


@pytest.mark.parametrize(
    "mistake", [{"storage": {"class": "fsat"}}, {"clusterDomain": "cluster.lcoal"}, {"peerTLS": {"enabled": False}}]
)
def test_a_first_installation_with_a_wrong_fixed_value_can_be_repeated(helm, render_over, mistake):
    installed = helm.render(mistake)
    kept = only(installed, "ConfigMap", "-members")
    (claim,) = only(installed, "StatefulSet")["spec"]["volumeClaimTemplates"]
    claim["metadata"]["name"] = "data-kvorum-0"
    corrected = {"storage": {"class": "fast"}}
    assert render_over([kept], corrected)
    with pytest.raises(Refused, match=r"fixed.* uninstall it, delete its PersistentVolumeClaims"):
        render_over([kept, claim], corrected)


def test_a_running_cluster_accepts_only_the_restore_that_it_has(helm, render_over):
    left_over = {"restore": {"from": "s3://a", "point": 7}}
    other = {"restore": {"from": "s3://a", "point": 8}}
    members = only(helm.render(left_over), "StatefulSet")
    assert render_over([members], other)  # the first restore has failed
    members["status"] = {"readyReplicas": 1}
    assert render_over([members], left_over)
    assert render_over([members], {})
    with pytest.raises(Refused, match="restores nothing"):
        render_over([members], other)


def test_a_request_to_force_keeps_its_time_until_the_value_changes(helm, render_over):
    def upgrade(request, pod):
        """The new request, and the variables of the hook before the upgrade."""
        members = only(helm.render(), "ConfigMap", "-members")
        members["data"]["force-request"] = request
        objects = render_over([members], {"forceNewCluster": pod})
        (check,) = pod_of(objects, "Job")["spec"]["containers"]
        return only(objects, "ConfigMap", "-members")["data"]["force-request"], check["env"]

    assert upgrade("kvorum-1 7", "kvorum-1") == ("kvorum-1 7", None)
    assert upgrade("kvorum-1 7", "") == ("", None)
    for earlier in ("", "kvorum-10 7"):
        began = int(time.time())
        request, variables = upgrade(earlier, "kvorum-1")
        assert began <= int(request.removeprefix("kvorum-1 ")) <= time.time()
        assert variables == [{"name": "CHECK_FORCED", "value": "kvorum-1"}]
    undated = only(helm.render({"forceNewCluster": "kvorum-1"}), "ConfigMap", "-members")
    assert undated["data"]["force-request"] == "kvorum-1 0"


def test_a_healthy_cluster_can_be_rolled_back_to_the_revision_of_its_recovery(helm, render_over):
    members = only(helm.render(), "ConfigMap", "-members")
    job = hook(render_over([members], {"forceNewCluster": "kvorum-1"}), "pre-rollback")
    assert job["spec"]["template"]["spec"]["containers"][0]["env"] is None


def test_a_request_that_was_left_in_an_earlier_chart_is_long_past(helm, render_over):
    members = only(helm.render(), "ConfigMap", "-members")
    del members["data"]["force-request"]
    members["data"]["kvorum-1.toml"] = "force-new-cluster = true\n"
    upgraded = only(render_over([members], {"forceNewCluster": "kvorum-1"}), "ConfigMap", "-members")["data"]
    assert (upgraded["force-request"], upgraded["kvorum-1.toml"]) == ("kvorum-1 1", "")
