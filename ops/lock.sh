#!/bin/sh
# Write ops/constraints.txt from the requirements in setup.py. `make lock` runs this.
#
#   ops/lock.sh          keep the locked versions that still satisfy the requirements
#   ops/lock.sh NAME...  take the newest versions of these packages
#   ops/lock.sh conda    take the newest Python, OpenSSL and so on for the release tree (ops/release/locks/)
#   ops/lock.sh all      take the newest versions of all
set -eu
cd "$(dirname "$0")/.."
. ops/locked.sh
tools=build/lock-tools
ops/develop.sh lock-tools
pip_install $tools uv setuptools

upgrade=
for name; do
    case $name in all | conda) ops/package.sh lock ;; esac
    case $name in all) upgrade=--upgrade ;; conda) ;; *) upgrade="$upgrade --upgrade-package $name" ;; esac
done
requirements $tools run compile test integration fuzz deploy site tools > $tools/requirements.in
# --universal: for every platform and every Python from 3.14 on, with markers where they need different versions.
$tools/bin/uv pip compile --quiet --python $tools/bin/python --universal --python-version 3.14 --no-annotate \
    --custom-compile-command "make lock" $upgrade --output-file ops/constraints.txt $tools/requirements.in
git diff --stat -- ops/constraints.txt ops/release/locks
