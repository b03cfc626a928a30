# How ops/develop.sh chooses a Python and makes virtual environments with it. It uses that script's functions.
#
# $KVORUM_PYTHON is used or refused. Without it, the first installed Python that works is taken.
#
#   .venv/                                      what happens
#   works                                       it stays; another $KVORUM_PYTHON is refused, since nodes may run from it
#   its first installation has not finished     the Python is chosen again
#   its Python is gone, upgraded or too new     it is moved aside, since it may hold a user's packages

versions=$(sed -n 's/^PYTHONS = //p' native/prerequisites.py | grep -o '[0-9][0-9.]*' | sort -r | paste -s -d ' ' -)
newest=${versions%% *}
oldest=${versions##* }
unfinished=.venv/.kvorum-unfinished

describe() {
    has "$1" || { echo missing; return; }
    "$1" -I native/prerequisites.py --python 2> /dev/null || "$1" --version 2>&1 || true
}

runs_a_node() { describe "$1" | grep -qxF "$(printf 'Python %s\n' $versions)"; }
runs_tools() { "$1" -c "import sys; sys.exit(sys.version_info < (3, ${oldest#3.}))" 2> /dev/null; }

# The same for all links, wrappers and virtual environments of one interpreter.
identity() { "$1" -c 'import os, sys; print(os.path.realpath(sys.base_prefix), sys.version)' 2> /dev/null; }
outside_environment() { "$1" -c 'import sys; print(sys._base_executable)'; }

# bin/pip is written last. The module is no longer found after the system's Python has moved to another version.
is_intact() { [ -x "$1/bin/pip" ] && "$1/bin/python" -c 'import pip' 2> /dev/null; }
has_chosen_python() { is_intact "$1" && [ "$(identity "$1/bin/python")" = "$(identity "$python")" ]; }
venv_works() { [ ! -e $unfinished ] && is_intact .venv && runs_a_node .venv/bin/python; }

# find_python CHECK: set $python to an installed one that passes. The distribution's own is preferred: it is built with
# profile-guided optimisation, and pyenv's by default is not. This saves 12 to 18 % of the time of a put or a txn.
find_python() {
    python=.venv/bin/python
    ! venv_works || return 0
    for python in /usr/bin/python3 python3 $(printf 'python%s ' $versions) \
        "${UV_PYTHON_INSTALL_DIR:-${XDG_DATA_HOME:-${HOME:-}/.local/share}/uv/python}"/*/bin/python3 \
        "${PYENV_ROOT:-${HOME:-}/.pyenv}"/versions/*/bin/python3 .venv/bin/python; do
        if "$1" "$python"; then return 0; fi
    done
    return 1
}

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
        # Debian's python3-minimal lacks most of the standard library.
        if ! /usr/bin/python3 -c 'import shlex' 2> /dev/null &&
            offers python3 "$oldest" && apt python3 && find_python "$1"; then return 0; fi
        problem="$2, but python3 is $(describe python3)."
    fi
    fail "$problem
Install one with your package manager, \`uv python install $newest\` or \`pyenv install $newest\`.
Then repeat the command${KVORUM_PYTHON:+ without KVORUM_PYTHON}. If that Python is not found, add KVORUM_PYTHON=/path/to/python$newest"
}

choose_python_of_node() {
    choose_python runs_a_node "a node needs Python $oldest to $newest"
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
    choose_python runs_tools "Python $oldest or newer is needed"
    ! has_chosen_python "$1" || return 0
    python=$(outside_environment "$python")
    create_environment "$1" --clear
}
