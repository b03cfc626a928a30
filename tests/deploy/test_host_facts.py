"""What the playbook's module (ops/ansible/plugins/module_utils/facts.py) reads from the files that a node writes."""

import importlib
import sys
from pathlib import Path
from types import ModuleType

import pytest

from cluster.datadir.files import REFUSED
from cluster.datadir.own_log import OwnLog

COLLECTION = "ansible_collections.kvorum.cluster"


@pytest.fixture
def facts(monkeypatch):
    """The module, imported under the name that Ansible gives it on a host."""
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # the directory is shipped as it is
    for name in "ansible_collections", "ansible_collections.kvorum", COLLECTION:
        sys.modules[name] = ModuleType(name)
    sys.modules[COLLECTION].__path__ = [str(Path(__file__).parents[2] / "ops/ansible")]
    yield importlib.import_module(f"{COLLECTION}.plugins.module_utils.facts")
    for name in [name for name in sys.modules if name.startswith("ansible_collections")]:
        del sys.modules[name]


@pytest.mark.parametrize("is_intact", [False, True])
def test_a_refusal_counts_unless_the_log_is_intact(facts, tmp_path, is_intact):
    assert not facts._is_refused(str(tmp_path))
    OwnLog(str(tmp_path), 5, is_new=False).record_refusal("the reason", is_intact=is_intact)
    assert facts._is_refused(str(tmp_path)) != is_intact


@pytest.mark.parametrize("content", [b"", b'{"intact": tr', b"[]", b"\xff"])
def test_a_damaged_record_counts_as_a_refusal(facts, tmp_path, content):
    (tmp_path / REFUSED).write_bytes(content)
    assert facts._is_refused(str(tmp_path))
