"""The generated reference pages (ops/references.py) are current and complete."""

from __future__ import annotations

import re

import pytest

from ops import references
from tests.support.manual import ROOT


@pytest.mark.parametrize("name", references.PAGES)
def test_the_page_is_current(name: str) -> None:
    committed = (references.DOCS / name).read_text(encoding="utf-8")
    assert committed == references.PAGES[name](), f"docs/reference/{name} is out of date: run `make docs`"


def test_the_command_reference_has_nested_commands_and_lists_global_flags_once() -> None:
    page = references.cli_page()
    for expected in ("### kvorum snapshot restore\n", "### kvorumctl role grant-permission\n", "`--bump-revision N`"):
        assert expected in page
    assert page.count("| `--command-timeout") == 1


def test_the_metric_reference_has_the_series_that_an_idle_node_omits() -> None:
    families = references.metric_families()
    assert families["etcd_network_peer_sent_bytes_total"].labels == {"To"}
    assert families["kvorum_certificate_ends_seconds"].labels == {"file"}
    assert families["grpc_server_handling_seconds"].kind == "histogram"


def test_the_metric_reference_has_every_metric_that_the_server_declares() -> None:
    """Reads the sources, so it does not depend on how the reference finds the metrics."""
    sources = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "cluster").rglob("*.py"))
    declared = set(re.findall(r'(?:\.gauge|\.counter|\.histogram|MetricFamily)\(\s*"(\w+)"', sources))
    assert {"etcd_server_healthcheck", "kvorum_process_up"} <= declared
    listed = references.metric_families()
    assert {name for name in declared if name not in listed and f"{name}_total" not in listed} == set()
