#!/bin/sh
# Run the playbook of ops/ansible/ (docs/deploy.md). `make deploy` installs Ansible, and then runs this.
#
#   ops/deploy.sh INVENTORY [OPTION...]   the options are ansible-playbook's
#   ops/deploy.sh --lint                  run ansible-lint
#
# $PACKAGE names an archive or a Debian package. Without it, the archive of this clone is built.
# $REMOVE, $RESTORE and the other options of docs/deploy.md become the variables kvorum_remove and so on.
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

[ -n "${1:-}" ] || fail "name the hosts: make deploy INVENTORY=hosts.yml (see docs/deploy.md)"
[ -e "$1" ] || fail "the inventory $1 does not exist"
inventory=$1
shift
# Ansible would print their content in its errors.
for visible in "$inventory"/*.secrets; do
    [ ! -d "$visible" ] || fail "Ansible would read the passwords in $visible as hosts: put a dot before its name"
done

# The playbook reports an inventory that cannot be read.
names_package() { ansible-inventory --inventory "$inventory" --list < /dev/null 2> /dev/null | grep -q '"kvorum_package"'; }
if [ -z "${PACKAGE:-}" ] && ! names_package; then
    built=$("$root/ops/package.sh" dist)
    # The last five stay, to go back to. cluster/deploy/upgrades.py knows these names.
    mkdir -p "$root/build/deploy"
    package=$root/build/deploy/kvorum-$(sha256sum < "$built" | cut -c -12).tar.gz
    ln -f "$built" "$package"
    (cd "$root/build/deploy" && ls -t kvorum-*.tar.gz | tail -n +6 | xargs -r rm --)
fi

variables=$(python - "${package:-}" << 'END'
import json, os, sys
names = "REMOVE ROTATE RETIRE TAKE_OVER RESTORE AT HISTORY AGAIN SURVIVOR PACKAGE".split()
given = {f"kvorum_{name.lower()}": os.environ.get(name, "") for name in names}
for name in ("kvorum_package", "kvorum_restore"):
    if given[name] and (name == "kvorum_package" or ":/" not in given[name]):
        given[name] = os.path.abspath(os.path.expanduser(given[name]))
print(json.dumps({name: value for name, value in {**given, "built_package": sys.argv[1]}.items() if value}))
END
)

: "${ANSIBLE_FORKS:=20}" "${ANSIBLE_PYTHON_INTERPRETER:=/usr/bin/python3}" "${ANSIBLE_CALLBACK_RESULT_FORMAT:=yaml}"
: "${ANSIBLE_DISPLAY_OK_HOSTS:=false}" "${ANSIBLE_DISPLAY_SKIPPED_HOSTS:=false}"
export ANSIBLE_FORKS ANSIBLE_PYTHON_INTERPRETER ANSIBLE_CALLBACK_RESULT_FORMAT
export ANSIBLE_DISPLAY_OK_HOSTS ANSIBLE_DISPLAY_SKIPPED_HOSTS
# Otherwise an inventory with an error would look like one without hosts, or with fewer.
export ANSIBLE_INVENTORY_UNPARSED_FAILED=true ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED=true

# ssh's connections outlive the run, so they must not inherit the lock.
status=0
flock --nonblock --close --conflict-exit-code 75 "$inventory" \
    ansible-playbook --inventory "$inventory" --extra-vars "$variables" "$@" kvorum.cluster.deploy || status=$?
[ $status != 75 ] || fail "another run is using $inventory"
exit $status
