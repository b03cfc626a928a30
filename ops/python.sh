# How ops/develop.sh chooses a Python and makes virtual environments with it. It uses that script's functions.
#
# $KVORUM_PYTHON is used or refused. Without it, the first installed Python that works is taken. If there is none,
# the Python of the packages is fetched from conda-forge into build/tools/python/.
#
#   .venv/                                      what happens
#   works                                       it stays; another $KVORUM_PYTHON is refused, since nodes may run from it
#   its first installation has not finished     the Python is chosen again
#   its Python is gone, upgraded or too new     it is moved aside, since it may hold a user's packages

python_version=$(sed -n 's/^PYTHON = "\(.*\)"/\1/p' native/prerequisites.py)
unfinished=.venv/.kvorum-unfinished

describe() {
    has "$1" || { echo missing; return; }
    "$1" -I native/prerequisites.py --python 2> /dev/null || "$1" --version 2>&1 || true
}

runs_a_node() { [ "$(describe "$1")" = "Python $python_version" ]; }
runs_tools() { "$1" -c "import sys; sys.exit(sys.version_info < (3, ${python_version#3.}))" 2> /dev/null; }

# The same for all links, wrappers and virtual environments of one interpreter.
identity() { "$1" -c 'import os, sys; print(os.path.realpath(sys.base_prefix), sys.version)' 2> /dev/null; }
outside_environment() { "$1" -c 'import sys; print(sys._base_executable)'; }

# bin/pip is written last. The module is no longer found after the system's Python has moved to another version.
is_intact() { [ -x "$1/bin/pip" ] && "$1/bin/python" -c 'import pip' 2> /dev/null; }
has_chosen_python() { is_intact "$1" && [ "$(identity "$1/bin/python")" = "$(identity "$python")" ]; }
venv_works() { [ ! -e $unfinished ] && is_intact .venv && runs_a_node .venv/bin/python; }

fetched_python() { [ ! -e $fetched/python/.complete ] || echo $fetched/python/bin/python3; }

# find_python CHECK: set $python to an installed one that passes. The distribution's own is preferred: it is built with
# profile-guided optimisation, and pyenv's by default is not. This saves 12 to 18 % of the time of a put or a txn.
find_python() {
    python=.venv/bin/python
    ! venv_works || return 0
    for python in /usr/bin/python3 python3 python$python_version \
        "${UV_PYTHON_INSTALL_DIR:-${XDG_DATA_HOME:-${HOME:-}/.local/share}/uv/python}"/*/bin/python3 \
        "${PYENV_ROOT:-${HOME:-}/.pyenv}"/versions/*/bin/python3 $(fetched_python) .venv/bin/python; do
        if "$1" "$python"; then return 0; fi
    done
    return 1
}

runs_fetch() { "$1" -c 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 10))' 2> /dev/null; }

# fetch NAME DESCRIPTION [PACKAGE...]: install from conda-forge into $fetched/NAME/, as ops/release/fetch.py describes.
# It runs as a condition, where `set -e` has no effect.
fetch() (
    prefix=$fetched/$1
    say "fetching $2 from conda-forge into $prefix/"
    shift 2
    find_python runs_fetch || { apt python3 python3-venv ca-certificates && find_python runs_fetch; } || exit 1
    "$(outside_environment "$python")" -m venv --clear build/fetch-tools || exit 1
    . ops/locked.sh
    pip_install build/fetch-tools py-rattler >&2 || exit 1
    # A prefix cannot be renamed, so a mark tells a complete one from an interrupted one.
    build/fetch-tools/bin/python -m ops.release.fetch "$prefix" "$@" && touch "$prefix/.complete"
)

# choose_python CHECK REQUIREMENT: set $python, or fail with a remedy.
choose_python() {
    if [ -n "${KVORUM_PYTHON:-}" ]; then
        python=$KVORUM_PYTHON
        case $python in "~/"*) python=$HOME${python#?} ;; esac # zsh does not expand it in an argument of make
        if "$1" "$python"; then return 0; fi
        problem="$2, but KVORUM_PYTHON=$python is $(describe "$python")."
        ! find_python "$1" || fail "$problem
Repeat the command with KVORUM_PYTHON=$(outside_environment "$python")"
    else
        if find_python "$1"; then return 0; fi
        if fetch python "Python $python_version" && find_python "$1"; then return 0; fi
        problem="$2, but python3 is $(describe python3)."
    fi
    fail "$problem
Install it with your package manager, \`uv python install $python_version\` or \`pyenv install $python_version\`.
Then repeat the command${KVORUM_PYTHON:+ without KVORUM_PYTHON}. If that Python is not found, add KVORUM_PYTHON=/path/to/python$python_version"
}

choose_python_of_node() {
    choose_python runs_a_node "a node needs Python $python_version"
    [ -n "${KVORUM_PYTHON:-}" ] && venv_works && ! has_chosen_python .venv || return 0
    fail "KVORUM_PYTHON is $python, but .venv/ was made with $(outside_environment .venv/bin/python).
To change the Python and keep the cluster's data, run this and repeat the command:
    make down && rm -rf .venv"
}

# create_environment DIRECTORY [--clear]
create_environment() {
    venv=$(basename "$(readlink -f "$python")")-venv
    "$python" -c 'import ensurepip, venv' 2> /dev/null || apt "$venv" || fail "install $venv, and try again"
    say "making $1 with $("$python" --version)"
    "$python" -m venv ${2:-} "$1"
}

# As after `uv venv`.
only_lacks_pip() {
    [ ! -e .venv/bin/pip ] && runs_a_node .venv/bin/python || return 1
    [ -z "${KVORUM_PYTHON:-}" ] || [ "$(identity .venv/bin/python)" = "$(identity "$python")" ]
}

# The caller removes $unfinished when its installation has succeeded.
make_environment() {
    choose_python_of_node
    ! has_chosen_python .venv || return 0
    if only_lacks_pip; then
        python=$(outside_environment .venv/bin/python)
        create_environment .venv
        return
    fi
    python=$(outside_environment "$python")
    if [ ! -e $unfinished ] && [ -n "$(ls -A .venv 2> /dev/null)" ]; then
        aside=$(mktemp -d build/old-venv.XXXX)
        say "moving .venv/ into $aside/, because a node cannot be installed in it"
        mv .venv "$aside"
    fi
    create_environment .venv --clear
    touch $unfinished
}

# make_tools_environment DIRECTORY. The tools run no node, so their Python has no upper bound.
make_tools_environment() {
    choose_python runs_tools "Python $python_version or newer is needed"
    ! has_chosen_python "$1" || return 0
    python=$(outside_environment "$python")
    create_environment "$1" --clear
}
