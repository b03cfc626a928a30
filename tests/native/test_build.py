"""When native/build.py compiles a module again."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from cffi import FFI

from native import build


def empty_ffi() -> FFI:
    ffi = FFI()
    ffi.set_source("native._empty", "")
    return ffi


@pytest.mark.parametrize("changed", ["version", "base_prefix"])
def test_each_interpreter_gets_its_own_build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, changed: str) -> None:
    monkeypatch.setattr(build, "ROOT", tmp_path)
    monkeypatch.setattr(build, "HERE", tmp_path)
    monkeypatch.setattr(build, "BUILDERS", (empty_ffi,))

    def time_of_build() -> int:
        build.main()
        return (tmp_path / "_empty.abi3.so").stat().st_mtime_ns

    first = time_of_build()
    with monkeypatch.context() as patch:
        patch.setattr(sys, changed, getattr(sys, changed) + "-other")
        assert time_of_build() != first
    assert time_of_build() == first
