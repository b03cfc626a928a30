"""The packages of this clone and of the newest release, which are built once."""

import os
import shutil
import subprocess
from functools import cache
from pathlib import Path

from tests.releases.trees import NEWEST
from tests.soak import inputs
from tests.support.installs import kept
from tests.system.harness.cluster import ROOT

FILES = {"dist": "kvorum-*.tar.gz", "deb": "kvorum_*.deb", "image": "kvorum-*.oci.tar", "wheel": "kvorum_server-*.whl"}


@cache
def built(kind):
    """What `make KIND` builds. $KVORUM_TEST_PACKAGES names a directory that has it already."""

    def build(home):
        subprocess.run(["ops/package.sh", kind], cwd=ROOT, check=True)
        shutil.rmtree(home / "packages", ignore_errors=True)
        (home / "packages").mkdir()
        for path in (ROOT / "build/packages").glob("*.whl" if kind == "wheel" else FILES[kind]):
            shutil.copy(path, home / "packages")

    home = os.environ.get("KVORUM_TEST_PACKAGES")
    if not home:
        home = kept(f"tested-{kind}", inputs.of_packages(ROOT), build) / "packages"
    (found,) = Path(home).resolve().glob(FILES[kind])
    return found


def previous_package():
    """The Debian package of the newest release, in build/packages/ of its clone."""

    def build(home):
        shutil.rmtree(home / "tree", ignore_errors=True)
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, home / "tree"], check=True)
        subprocess.run(["git", "checkout", "--quiet", NEWEST], cwd=home / "tree", check=True)
        _make_released("deb", home / "tree")

    (found,) = kept(f"released-packages/{NEWEST[:7]}", NEWEST, build).glob("tree/build/packages/*.deb")
    return found


def _make_released(kind, tree):
    """All kinds have the same flags, so that they share one compilation."""
    subprocess.run(["make", kind], cwd=tree, env={**os.environ, "CFLAGS": "-O0 -g0"}, check=True)


def previous_tarball():
    """That of the newest release, from which its Debian package was made."""
    (found,) = previous_package().parent.glob(FILES["dist"])
    return found


def previous_image():
    """That of the newest release."""
    packages = previous_package().parent

    def build(home):
        _make_released("image", packages.parents[1])
        (made,) = packages.glob(FILES["image"])
        shutil.move(made, home / "image.tar")

    return kept("previous-image", NEWEST, build) / "image.tar"


def previous_playbook():
    """The script behind `make deploy` of the newest release."""
    ops = previous_package().parents[2] / "ops"
    subprocess.run([ops / "develop.sh", "deploy"], check=True)
    return ops / "deploy.sh"


def all_packages():
    for kind in FILES:
        built(kind)
    previous_package()
