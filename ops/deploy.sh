#!/bin/sh
# Run the playbook of ops/ansible/ (docs/install/deploy.md). `make deploy` installs Ansible, and then runs this.
#
#   ops/deploy.sh INVENTORY [OPTION...]   the options are ansible-playbook's
#   ops/deploy.sh --lint                  run ansible-lint
#
# $PACKAGE names a tarball or a Debian package, as FILE or FILE@sha256:CHECKSUM, or is `previous`. Without it, the
# tarball of this clone is built.
# $REMOVE, $RESTORE and the other options of docs/install/deploy.md become the variables kvorum_remove and so on.
# None may be empty.
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
fail() { echo "kvorum: $*" >&2; exit 1; }

# Ansible finds a collection only by its namespace and name.
mkdir -p "$root/build/ansible/ansible_collections/kvorum"
[ -e "$root/build/ansible/ansible_collections/kvorum/cluster" ] ||
    ln -sfn ../../../../ops/ansible "$root/build/ansible/ansible_collections/kvorum/cluster"
export ANSIBLE_COLLECTIONS_PATH="$root/build/ansible${ANSIBLE_COLLECTIONS_PATH:+:$ANSIBLE_COLLECTIONS_PATH}"
export PATH="$root/.venv/bin:$PATH" LC_ALL=C.UTF-8
export PYTHONWARNINGS="${PYTHONWARNINGS:-ignore:DSA is deprecated}" # ansible-core 2.19 imports it

if [ "${1:-}" = --lint ]; then
    cd "$root/ops/ansible"
    exec ansible-lint --offline --strict -q < /dev/null
fi

[ -n "${1:-}" ] || fail "name the hosts: make deploy INVENTORY=hosts.yml (see docs/install/deploy.md)"
[ -e "$1" ] || fail "the inventory $1 does not exist"
inventory=$1
shift
# Ansible would print their content in its errors.
for visible in "$inventory"/*.secrets; do
    [ ! -d "$visible" ] || fail "Ansible would read the passwords in $visible as hosts: put a dot before its name"
done

# Before the build, which takes minutes: a mistake is reported at once, and AT='10m ago' counts from now.
variables=$(python - << 'END'
import difflib, json, os, re, sys, time

recoveries = ["RESTORE", "SURVIVOR", "FROM_ETCD"]
of_recoveries = ["AT", "HISTORY", "AGAIN", "FROM_UNIT", "UNDO", "PREPARE", "CONFIRM"]
names = "REMOVE ROTATE RETIRE TAKE_OVER RESTORE AT HISTORY AGAIN SURVIVOR PACKAGE FROM_ETCD FROM_UNIT UNDO PREPARE CONFIRM".split()
dry_runs = ["CHECK", "DRY_RUN", "DRYRUN"]
of_other_programs = ("ANSIBLE_", "AWS_", "ETCDCTL_", "PIP_", "SSH_", "KVORUM_PYTHON", "CC", "CFLAGS", "PATH", "TMPDIR", "SOURCE_DATE_")
environment = os.environ


def check_command_line(typed, goals):
    """make accepts any variable and any further goal, and fills in from the environment what is not typed."""
    known = [*names, *dry_runs, "INVENTORY", "ARGS"]
    recovers = any(environment.get(name) for name in recoveries)
    for name in (name for name in typed if name not in known):
        if re.search("(?i)(^|_)(dry|noop)|check(_?mode)?$", name) or "--check" in environment.get(name, ""):
            sys.exit(f"kvorum: make deploy has no option {name}; a dry run is CHECK=yes")
        if name.startswith(of_other_programs) or name.lower().endswith("_proxy"):
            continue
        close = difflib.get_close_matches(name.upper(), known, 1, 0.7)
        # Another Makefile passes its own variables on.
        if environment.get("MAKELEVEL") == "1" or name.upper() in known or (close and recovers):
            sys.exit(f"kvorum: make deploy has no option {name}" + (f"; did you mean {close[0]}?" if close else ""))
    for name in (*names, *dry_runs):
        is_inherited = name in environment and name not in typed and name != "PACKAGE"
        if is_inherited and recovers:
            sys.exit(f"kvorum: {name} is set in the environment. Unset it, or write it after `make deploy`")
        if is_inherited and name in of_recoveries:  # it is meant for another program
            del environment[name]
    if wrong := goals[goals.index("deploy") + 1 :] or [goal for goal in goals if goal in ("check", "help")]:
        sys.exit(f"kvorum: make deploy does not take `{wrong[0]}`. Quote a value with spaces; a dry run is CHECK=yes")


if "deploy" in environment.get("DEPLOY_GOALS", "").split():
    check_command_line(environment["DEPLOY_TYPED"].split(), environment["DEPLOY_GOALS"].split())
for name in (*names, *dry_runs, "ARGS"):
    if name in environment and not environment[name].strip():
        sys.exit(f"kvorum: {name} is empty: give it a value, or leave it out")
given = {f"kvorum_{name.lower()}": environment[name] for name in names if environment.get(name)}
if given.get("kvorum_package", "previous") != "previous":
    given["kvorum_package"] = os.path.abspath(os.path.expanduser(given["kvorum_package"]))
if ":/" not in given.get("kvorum_restore", ":/"):
    given["kvorum_restore"] = os.path.abspath(os.path.expanduser(given["kvorum_restore"]))
print(json.dumps(given | {"command_began": time.time()}))
END
)

# A command that the playbook has printed names its package and its backup exactly. No file in ARGS may override them.
case ${PACKAGE:-} in *@sha256:*) set -- "$@" --extra-vars "$variables" ;; esac

# make takes --check for its own --check-symlink-times, and passes that on as L in the first word of MAKEFLAGS.
flags=${MAKEFLAGS:-}
case ${flags%%[ -]*} in *L*) set -- "$@" --check ;; esac
for value in "${CHECK:-}" "${DRY_RUN:-}" "${DRYRUN:-}"; do
    case $value in "" | 0 | no | false | off) ;; *) set -- "$@" --check ;; esac
done

# The playbook reports an inventory that cannot be read.
names_package() { ansible-inventory --inventory "$inventory" --list < /dev/null 2> /dev/null | grep -q '"kvorum_package"'; }
if [ -z "${PACKAGE:-}" ] && ! names_package; then
    built=$("$root/ops/package.sh" dist)
    # The last five stay, to go back to.
    mkdir -p "$root/build/deploy"
    package=$root/build/deploy/kvorum-$(sha256sum < "$built" | cut -c -12).tar.gz
    ln -f "$built" "$package"
    (cd "$root/build/deploy" && ls -t kvorum-*.tar.gz | tail -n +6 | xargs -r rm --)
    set -- --extra-vars "$(python -c 'import json, sys; print(json.dumps({"built_package": sys.argv[1]}))' "$package")" "$@"
fi

: "${ANSIBLE_FORKS:=20}" "${ANSIBLE_PYTHON_INTERPRETER:=/usr/bin/python3}" "${ANSIBLE_CALLBACK_RESULT_FORMAT:=yaml}"
: "${ANSIBLE_DISPLAY_OK_HOSTS:=false}" "${ANSIBLE_DISPLAY_SKIPPED_HOSTS:=false}"
export ANSIBLE_FORKS ANSIBLE_PYTHON_INTERPRETER ANSIBLE_CALLBACK_RESULT_FORMAT
export ANSIBLE_DISPLAY_OK_HOSTS ANSIBLE_DISPLAY_SKIPPED_HOSTS
# Otherwise an inventory with an error would look like one without hosts, or with fewer.
export ANSIBLE_INVENTORY_UNPARSED_FAILED=true ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED=true

# If the output is redirected, a question goes to the terminal, or else the run would wait at one that nobody sees.
unset DEPLOY_TERMINAL_FD
if [ -t 0 ] && ! (true > /dev/tty) 2> /dev/null; then
    exec < /dev/null # it is another session's terminal
elif [ -t 0 ] && [ ! -t 1 ]; then
    exec 9> /dev/tty
    export DEPLOY_TERMINAL_FD=9
fi

# ssh's connections outlive the run, so they must not inherit the lock.
status=0
flock --nonblock --close --conflict-exit-code 75 "$inventory" \
    ansible-playbook --inventory "$inventory" --extra-vars "$variables" "$@" kvorum.cluster.deploy || status=$?
[ $status != 75 ] || fail "another run is using $inventory"
exit $status
