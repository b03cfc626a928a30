"""Every C file compiles without a warning. A user's build has no -Werror (native/build.py), so these tests hold it."""

from __future__ import annotations

import shutil
import subprocess
import sysconfig
from pathlib import Path

import pytest

from native.build import C_FILES, FLAGS, INCLUDE_DIRS, ROOT
from tests.native import builds
from tests.support import conda

pytestmark = pytest.mark.integration

SOURCES = [ROOT / path for path in C_FILES.values() if path.suffix == ".c"]
INCLUDES = [f"-I{ROOT / folder}" for folder in INCLUDE_DIRS]


def assert_no_warnings(folder: Path, compiler: str, *more: str) -> None:
    """With the build's optimization, which some warnings need. Debug information and the assembler only take time."""
    command = [
        compiler,
        *FLAGS,
        "-Werror",
        "-g0",
        "-S",
        "-isystem",
        sysconfig.get_path("include"),
        *more,
        *INCLUDES,
        *SOURCES,
    ]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    assert len(list(folder.glob("*.s"))) == len(SOURCES) > 0


def test_a_users_build_shows_warnings_but_does_not_fail_on_them() -> None:
    assert {"-Wall", "-Wextra"} <= set(FLAGS)
    assert not [flag for flag in FLAGS if flag.startswith("-Werror")]


@pytest.mark.soak(except_for=["gcc"])
@pytest.mark.parametrize("compiler", ["gcc", "clang"])
def test_the_systems_compiler_has_no_warning(compiler: str) -> None:
    assert shutil.which(compiler), f"{compiler} is not installed"
    builds.kept(f"warnings-{compiler}", __file__, lambda folder: assert_no_warnings(folder, compiler), compiler)


@pytest.mark.soak
@pytest.mark.skipif(not conda.available(), reason="GCC 16 and OpenSSL 4 come from conda-forge, by micromamba")
def test_gcc_16_has_no_warning_with_the_headers_of_openssl_4(tmp_path: Path) -> None:
    tools = conda.create(tmp_path / "tools", f"gcc_impl_{conda.platform()}=16", "openssl=4")
    (compiler,) = tools.glob("bin/*-linux-gnu-gcc")
    (tmp_path / "include").mkdir()
    (tmp_path / "include/openssl").symlink_to(tools / "include/openssl")
    system = f"/usr/include/{sysconfig.get_config_var('MULTIARCH')}"
    headers = ["--sysroot=/", f"-I{tmp_path}/include", "-isystem", system, "-isystem", "/usr/include"]
    assert_no_warnings(tmp_path, str(compiler), *headers)
