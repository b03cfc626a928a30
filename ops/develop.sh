#!/bin/sh
# For developers: install kvorum from this clone into .venv/, with the dependencies for running it (`run`), or also for testing it
# (`test`) or for `make dashboards` (`dashboards`). The Makefile runs this. `soak` installs what only
# `make soak` needs: a browser, age, clang for the fuzzers, and debootstrap to make bare machines. `bindings` installs
# the tools for ops/bindings.sh: Node, npm, a JDK and Maven. ops/install is for servers.
#
# apt-get installs the system packages that are missing: Python 3.11 with venv and headers, a C compiler, nghttp2, OpenSSL
# and zlib with their headers, and for the tests curl, iproute2 and Debian's etcdctl. Nothing else outside .venv/ is changed.
# Python packages are installed in the versions of ops/constraints.txt.
# Prometheus is only unpacked into .venv/prometheus/: installed, Debian's package would start a service.
# A second run only compiles what was edited: a stamp in .venv/ holds the checksum of the files that the installation
# depends on.
set -eu
cd "$(dirname "$0")/.."
what=${1:-run}

say() { echo "kvorum: $*" >&2; }

as_root=
[ "$(id -u)" = 0 ] || as_root=sudo

apt() {
    command -v apt-get > /dev/null || { say "missing: $*. Install it by hand: this machine has no apt-get"; exit 1; }
    say "installing missing packages: apt-get install $*"
    $as_root env DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "$@" > /dev/null || {
        $as_root apt-get update -qq
        $as_root env DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "$@" > /dev/null
    }
}

# $KVORUM_PYTHON, or a Python of at least 3.11, first the distribution's own. Distributions build Python with
# profile-guided optimisation, and pyenv by default does not: this saves 12 to 18 % of the time of a put or a txn.
find_python() {
    for name in ${KVORUM_PYTHON:-/usr/bin/python3 python3 python3.14 python3.13 python3.12 python3.11}; do
        if command -v "$name" > /dev/null && "$name" -c 'import sys; sys.exit(sys.version_info < (3, 11))'; then
            python=$name
            return 0
        fi
    done
    return 1
}

if [ "$what" = soak ]; then
    command -v chromium-headless-shell > /dev/null || apt chromium-headless-shell
    command -v age > /dev/null || apt age
    command -v debootstrap > /dev/null || apt debootstrap
    command -v clang > /dev/null || apt clang libclang-rt-dev
    exit 0
fi

has_node() {
    node -e 'const [major, minor] = process.versions.node.split("."); process.exit(major * 100 + +minor >= 1818 ? 0 : 1)' \
        2> /dev/null
}

# A JRE has no javac.
has_jdk() {
    javac -version 2>&1 | awk '$1 == "javac" && $2 + 0 >= 17 { found = 1 } END { exit !found }'
}

if [ "$what" = bindings ]; then
    missing=
    has_node || missing="nodejs"
    has_jdk || missing="$missing default-jdk-headless"
    command -v mvn > /dev/null || missing="$missing maven"
    [ -z "$missing" ] || apt $missing
    hash -r
    # Only now, because some packages of Node include npm and conflict with Debian's.
    command -v npm > /dev/null || apt npm
    has_node || { say "Node 18.18 or newer is needed, first in PATH: https://nodejs.org/en/download"; exit 1; }
    has_jdk || { say "a JDK 17 or newer is needed, first in PATH: https://adoptium.net"; exit 1; }
    exit 0
fi

# Compile the C parts (native/build.py) and the Python modules on the path of a request (native/compile.py). Both compile
# only what has changed. They run side by side, because the C parts and mypy's analysis each use one CPU.
compile() {
    .venv/bin/python -m native.build > build/native.log 2>&1 &
    failed=
    .venv/bin/python -m native.compile || failed="the Python modules"
    wait $! || { cat build/native.log >&2; failed="the C parts"; }
    [ -z "$failed" ] || { say "compiling $failed failed"; exit 1; }
}

# Tests that need promtool are skipped if it is missing.
get_prometheus() {
    command -v prometheus > /dev/null && command -v promtool > /dev/null && return
    [ ! -x .venv/prometheus/usr/bin/promtool ] && command -v apt-get > /dev/null || return 0
    say "fetching Prometheus into .venv/prometheus/"
    mkdir -p .venv/prometheus
    (
        cd .venv/prometheus
        apt-get download -qq prometheus 2> /dev/null || { $as_root apt-get update -qq; apt-get download -qq prometheus; }
        dpkg -x prometheus_*.deb . && rm prometheus_*.deb
    ) || say "there is no Prometheus for this machine"
}

unset PYTHONDONTWRITEBYTECODE # otherwise each command here compiles its modules again
mkdir -p build
stamp=.venv/.kvorum-$what
state=$( (pwd; cat ops/develop.sh ops/locked.sh setup.py pyproject.toml ops/constraints.txt kvorum/__init__.py) | cksum)
if [ -f "$stamp" ] && [ "$(cat "$stamp")" = "$state" ] && [ -x .venv/bin/kvorum ]; then
    compile
    exit 0
fi

if [ ! -x .venv/bin/pip ]; then # pip comes last, so an interrupted run is repeated
    find_python || { apt python3 && find_python; } || { say "Python 3.11 or newer is needed"; exit 1; }
    "$python" -c 'import ensurepip, venv' 2> /dev/null || apt "$(basename "$(readlink -f "$(command -v "$python")")")-venv"
    say "making .venv with $("$python" --version)"
    "$python" -m venv .venv
fi
if command -v apt-get > /dev/null; then
    missing=$(.venv/bin/python -m native.prerequisites --debian)
    [ -z "$missing" ] || apt $missing
fi
.venv/bin/python -m native.prerequisites
[ "$what" != test ] || command -v curl > /dev/null || apt curl
[ "$what" != test ] || command -v ip > /dev/null || apt iproute2
# Not every distribution has etcdctl. Its tests are skipped if it is missing.
[ "$what" != test ] || [ -x /usr/bin/etcdctl ] || ! apt-cache show etcd-client > /dev/null 2>&1 || apt etcd-client

say "installing kvorum and its dependencies into .venv/ (a few minutes)"
[ "$what" = run ] || get_prometheus
. ops/locked.sh
pip_install .venv setuptools
requirements .venv run compile "$what" > build/requirements.txt
pip_install .venv --requirement build/requirements.txt
# Without isolation, which would install mypy a second time. `compat` makes a plain path entry for the clone:
# setuptools' import hook would cost each process 2 MB and 20 ms.
KVORUM_PACKAGE=development .venv/bin/python -m pip install --quiet --no-deps --no-build-isolation -e . --config-settings editable_mode=compat
compile
echo "$state" > "$stamp"
