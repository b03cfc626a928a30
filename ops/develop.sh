#!/bin/sh
# For developers: install kvorum from this clone into .venv/. The Makefile runs this; ops/install is for servers.
#
#   ops/develop.sh check [--base-port P]   check the version of Python and the ports of `make up`
#   ops/develop.sh down up|dashboards      stop what `make up` or `make dashboards` has started
#   ops/develop.sh NAME-tools              only an empty virtual environment, in build/NAME-tools/
#   ops/develop.sh deploy                  only the playbook's planner, Ansible and ssh, which need no compiler
#   ops/develop.sh run                     what a node needs, with the C parts
#   ops/develop.sh compile                 also the compiler for native/compile.py
#   ops/develop.sh dashboards              also Prometheus, and the preview unless Grafana is installed
#   ops/develop.sh site                    also Sphinx and Matplotlib
#   ops/develop.sh mermaid                 only Node, npm and Mermaid, for the diagrams of the site
#   ops/develop.sh test                    also the Python packages of `make test`
#   ops/develop.sh integration             also ansible-lint, Go, Prometheus, Chromium, curl, ip, etcdctl 3.4,
#                                          systemd-analyze, and protoc with its Go plugin
#   ops/develop.sh bindings                only Node, npm, a JDK and Maven, for ops/bindings.sh
#   ops/develop.sh preview                 only Node, npm, a browser and the npm packages of ops/panels/preview.py
#   ops/develop.sh soak                    only the preview, age, ssh, clang, debootstrap, podman and containerd with
#                                          their network plugins, iptables, HAProxy, nginx, nft, Spin, Atheris, and
#                                          mkfs for btrfs and XFS
#
# apt-get installs missing system packages, through sudo unless root runs this. Nothing else outside the clone is
# changed. A node needs Python with its headers, a C compiler, nghttp2, OpenSSL and zlib. All other packages are
# optional: a test whose tool is missing is skipped, and says so.
#
# Debian's Python, Node, JDK, Maven and Go are too old. If the machine has no newer ones, they are fetched into
# build/tools/. The Makefile puts build/tools/bin/ first in PATH.
#
# Python packages have the versions of ops/constraints.txt. A stamp in .venv/ holds the checksum of the files that the
# installation depends on, so a second run only rebuilds edited C files.
set -eu
cd "$(dirname "$0")/.."
what=${1:-run}
fetched=build/tools
PATH=$(pwd)/$fetched/bin:$PATH

say() { echo "kvorum: $*" >&2; }
fail() { say "$@"; exit 1; }
has() { command -v "$1" > /dev/null; }

as_root() {
    [ "$(id -u)" = 0 ] || set -- sudo --preserve-env=http_proxy,https_proxy,no_proxy "$@"
    "$@"
}

# The answer is kept, so that sudo asks for a password only once.
may_install() {
    if [ -z "${permitted:-}" ]; then
        permitted=false
        if has apt-get && as_root true 2> /dev/null; then permitted=true; fi
    fi
    $permitted
}

apt_install() {
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "$@" > /dev/null
}

apt() {
    say "installing missing packages: apt-get install $*"
    may_install || { say "that is not possible here: it needs apt-get, and root or sudo"; return 1; }
    apt_install "$@" 2> /dev/null || { as_root apt-get update -qq; apt_install "$@"; }
}

optional() { apt "$@" || say "continuing without $*"; }

# offers PACKAGE VERSION: whether apt-get would install at least this version.
offers() {
    has apt-cache || return 1
    [ -n "$(candidate "$1")" ] || { may_install && as_root apt-get update -qq; } || return 1
    dpkg --compare-versions "$(candidate "$1")" ge "$2"
}

candidate() { LC_ALL=C apt-cache policy "$1" | sed -n 's/^ *Candidate: \([0-9].*\)/\1/p'; }

. ops/python.sh
. ops/binding_tools.sh

# unpack PACKAGE: into .venv/PACKAGE/. Installed, Debian's package would start a service.
unpack() {
    say "fetching $1 into .venv/$1/"
    mkdir -p ".venv/$1"
    (
        cd ".venv/$1"
        apt-get download -qq "$1" 2> /dev/null ||
            { may_install && as_root apt-get update -qq && apt-get download -qq "$1"; } || exit 1
        dpkg -x "$1"_*.deb . && rm "$1"_*.deb
    ) || say "continuing without $1"
}

get_prometheus() {
    has prometheus && has promtool && return
    [ ! -x .venv/prometheus/usr/bin/promtool ] && offers prometheus 2 || return 0
    unpack prometheus
}

# Its service would take port 80, and fail the installation if that port is in use or the machine has no IPv6.
get_nginx() {
    has nginx && return
    [ ! -x .venv/nginx/usr/sbin/nginx ] && offers nginx 1.22 || return 0
    unpack nginx
}

# expose DIRECTORY PROGRAM...: link these programs of a directory below $fetched/ into PATH.
expose() {
    directory=$1
    shift
    mkdir -p $fetched/bin
    for program; do ln -sf "../$directory/$program" $fetched/bin/; done
    hash -r
}

get_node() {
    has_node && return
    fetch node "Node 26" "nodejs 26.*" || { say "continuing without Node 26"; return; }
    expose node/bin node npm npx
}

get_jdk() {
    has_jdk && return
    fetch jdk "JDK 25" "openjdk 25.*" || { say "continuing without JDK 25"; return; }
    # Trust the machine's CAs, as Debian's JDK does.
    store=/etc/ssl/certs/java/cacerts
    [ ! -e $store ] || ln -sf $store $fetched/jdk/lib/jvm/lib/security/cacerts
    expose jdk/bin java javac javap
}

# conda-forge's Maven is too old as well, but any Maven can download a newer one.
get_maven() {
    version=3.10.3
    has_maven && return
    has mvn && has_jdk || { say "continuing without Maven 3.10"; return; }
    say "fetching Maven $version into $fetched/apache-maven-$version/"
    mvn -B -q org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy -DoutputDirectory=$fetched \
        -Dartifact=org.apache.maven:apache-maven:$version:tar.gz:bin >&2 || fail "the download of Maven failed"
    tar -xf $fetched/apache-maven-$version-bin.tar.gz -C $fetched
    rm $fetched/apache-maven-$version-bin.tar.gz
    expose apache-maven-$version/bin mvn
}

# Debian's Go is too old for etcd's client, but it can download a newer one and verify its checksum.
get_go() {
    version=1.27.5
    # Within a module, Go 1.21 and later switch to the version that it requires.
    minor=$(cd tests/etcd_module && go version 2> /dev/null | sed -n 's/.* go1\.\([0-9]*\).*/\1/p')
    [ "${minor:-0}" -lt "$(echo $version | cut -d . -f 2)" ] || return 0
    has go || apt golang-go ca-certificates || { say "continuing without Go"; return; }
    say "fetching Go $version into $fetched/go/"
    module=golang.org/toolchain@v0.0.1-go$version.linux-$(go env GOARCH)
    GOMODCACHE=$(pwd)/$fetched/go-download go mod download -modcacherw "$module" || fail "the download of Go failed"
    # The archive of a module has no executable files, and no nested go.mod.
    toolchain=$fetched/go-download/$module
    chmod -R +x "$toolchain/bin" "$toolchain/pkg/tool"
    find "$toolchain" -name _go.mod | while read -r file; do cp "$file" "${file%_go.mod}go.mod"; done
    rm -rf $fetched/go
    mv "$toolchain" $fetched/go
    rm -rf $fetched/go-download
    expose go/bin go gofmt
}

# What the Go client of docs/develop/write-a-client.md needs besides Go.
get_minimal_client_tools() {
    has protoc || optional protobuf-compiler
    has protoc-gen-go || optional protoc-gen-go
}

get_browser() {
    [ -n "${KVORUM_BROWSER:-}" ] || has chromium-headless-shell || has chromium || optional chromium-headless-shell
}

get_preview() {
    get_node
    get_browser
    has_node || { say "continuing without the preview: it needs npm and Node 26 or newer"; return; }
    npm_install ops/grafana/preview "Grafana's components"
}

get_mermaid() {
    get_node
    has_node || fail "the site's diagrams need Mermaid, which npm installs. Install Node 26 and npm, and try again"
    npm_install ops/site Mermaid
}

# npm_install DIRECTORY WHAT: the packages of the directory's lock file, unless they are already installed.
npm_install() (
    cd "$1"
    locked=$(cat package.json package-lock.json | cksum)
    [ "$(cat node_modules/.stamp 2> /dev/null)" != "$locked" ] || exit 0
    say "installing $2 into $1/node_modules/"
    # npm would warn about the Node version that some packages ask for, although they run only in the browser.
    npm ci --ignore-scripts --loglevel=error > /dev/null || fail "npm ci failed in $1/"
    echo "$locked" > node_modules/.stamp
)

install_packages() {
    missing=
    [ "$what" = deploy ] || missing=$(.venv/bin/python -m native.prerequisites --debian)
    # If the installation fails, the second check says what to do.
    [ -z "$missing" ] || { apt $missing || true; .venv/bin/python -m native.prerequisites; }
    groups="run $what"
    [ "$what" != test ] || groups="$groups compile"
    if [ "$what" = integration ]; then
        groups="$groups compile test"
        has curl || optional curl
        has ip || optional iproute2
        [ -x /usr/bin/etcdctl ] || optional etcd-client
        has systemd-analyze || optional systemd
        get_browser
        get_minimal_client_tools
    fi
    [ "$what" != deploy ] || groups="$groups age s3"
    [ "$what" != deploy ] || has ssh || apt openssh-client || fail "install ssh, and try again"
    case $what in integration | dashboards) get_prometheus ;; esac

    say "installing kvorum and its dependencies into .venv/"
    . ops/locked.sh
    pip_install .venv setuptools cffi
    requirements .venv $groups > build/requirements.txt
    # This only saves time: the build after the installation completes it, or reports its error.
    [ "$what" = deploy ] || .venv/bin/python -m native.build > build/native.log 2>&1 &
    # Python compiles the few modules that are imported; pip would compile all of them.
    pip_install .venv --no-compile --requirement build/requirements.txt || { wait; exit 1; }
    wait
    # Without isolation, which would install mypy. `compat` makes a plain path entry for the clone: setuptools' import
    # hook would cost each process 2 MB and 20 ms.
    KVORUM_PACKAGE=development .venv/bin/python -m pip install --quiet --no-deps --no-build-isolation -e . --config-settings editable_mode=compat
}

case $what in
check)
    shift
    choose_python_of_node
    "$python" -m ops.up check "$@"
    ;;
down)
    # The Python of .venv/ may be too old for the sources, while its cluster still runs. Stopping needs no package.
    python=.venv/bin/python
    runs_tools $python || choose_python runs_tools "Python $python_version or newer is needed"
    "$python" -m "ops.$2" down
    ;;
*-tools)
    make_tools_environment "build/$what"
    ;;
bindings)
    get_node
    has mvn || optional maven
    get_jdk
    get_maven
    ;;
preview)
    get_preview
    ;;
mermaid)
    get_mermaid
    ;;
soak)
    get_preview
    has age || optional age
    has ssh || optional openssh-client
    has debootstrap || optional debootstrap
    has podman || optional podman runc
    [ -x /usr/lib/cni/dnsname ] || [ -x /usr/lib/podman/aardvark-dns ] ||
        optional golang-github-containernetworking-plugin-dnsname
    has containerd || optional containerd runc
    has iptables || optional iptables
    [ -x /usr/lib/cni/bridge ] || [ -x /opt/cni/bin/bridge ] || optional containernetworking-plugins
    has haproxy || optional haproxy
    get_nginx
    has nft || optional nftables
    has mkfs.btrfs || optional btrfs-progs
    has mkfs.xfs || optional xfsprogs
    has spin || optional spin
    has clang || optional clang libclang-rt-dev
    . ops/locked.sh
    pip_install .venv --only-binary :all: atheris || say "Atheris has no build for this machine, so its test is skipped"
    ;;
run | compile | dashboards | deploy | site | test | integration)
    unset PYTHONDONTWRITEBYTECODE # otherwise each command here compiles its modules again
    mkdir -p build
    make_environment
    stamp=.venv/.kvorum-$what
    state=$( (pwd; cat ops/develop.sh ops/locked.sh setup.py pyproject.toml ops/constraints.txt kvorum/__init__.py) | cksum)
    if [ "$(cat "$stamp" 2> /dev/null)" != "$state" ] || [ ! -x .venv/bin/kvorum ]; then
        install_packages
    fi
    if [ "$what" != deploy ]; then
        .venv/bin/python -m native.build > build/native.log 2>&1 || { cat build/native.log >&2; fail "building the C parts failed"; }
        .venv/bin/python -m native.compile --prune
    fi
    echo "$state" > "$stamp"
    rm -f $unfinished
    [ "$what" != integration ] || get_go
    [ "$what" != dashboards ] || has grafana || get_preview
    ;;
*)
    fail "unknown argument: $what"
    ;;
esac
