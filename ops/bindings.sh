#!/bin/sh
# Builds, lints and unit-tests the Node and Java clients, side by side. With `bench`, it also builds their load programs.
# With `available`, it omits a client whose tools are missing; the tests of that client are then skipped.
# The Makefile runs this after `ops/develop.sh bindings`, which installs the tools.
#
# A step is skipped while its inputs are unchanged: its output folder has a stamp with their checksum.
set -eu
cd "$(dirname "$0")/.."
what=${1:-all}
. ops/binding_tools.sh

checksum() {
    find "$@" \( -name node_modules -o -name build -o -name target -o -name generated \) -prune -o -type f -print0 |
        LC_ALL=C sort -z | xargs -0 cksum | cksum
}

# step FOLDER OUTPUT COMMAND INPUT...: make FOLDER/OUTPUT from scratch, by running COMMAND in FOLDER.
step() {
    folder=$1 output=$1/$2 command=$3
    shift 3
    state=$(checksum ops/bindings.sh "$@")
    [ "$(cat "$output/.stamp" 2> /dev/null)" != "$state" ] || return 0
    echo "kvorum: in $folder: $command" >&2
    rm -rf "$output"
    log=$(cd "$folder" && sh -c "$command" 2>&1) || {
        printf '%s\nkvorum: in %s, this failed: %s\n' "$log" "$folder" "$command" >&2
        exit 1
    }
    echo "$state" > "$output/.stamp"
}

npm_install() {
    step "$1" node_modules "npm ci --ignore-scripts --no-audit --no-fund" "$1/package.json" "$1/package-lock.json"
}

# omit OUTPUT TOOLS: end this client's build. An old output must not be tested in place of the sources.
omit() {
    echo "kvorum: cannot build $(dirname "$1"): it needs $2, first in PATH" >&2
    [ "$what" = available ] || exit 1
    rm -rf "$1"
    exit 0
}

build_node() {
    has_node || omit bindings/node/build "npm and Node 26 or newer (https://nodejs.org/en/download)"
    npm_install bindings/node
    step bindings/node build "npm run build && npm run lint && npm test" bindings/node kvorum/etcd.proto
    [ "$what" != bench ] || npm_install ops/bench/node
}

build_java() {
    has_jdk && has_maven || omit bindings/java/target "Maven 3.10 and JDK 25, or newer ones (https://adoptium.net)"
    step bindings/java target "mvn -B -q verify" bindings/java kvorum/etcd.proto
    [ "$what" != bench ] || step ops/bench/java target "mvn -B -q package" ops/bench/java bindings/java kvorum/etcd.proto
}

# Maven ends before the optimizing compiler pays off.
export MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}"
build_node &
node=$!
build_java &
java=$!
status=0
wait $node || status=1
wait $java || status=1
exit $status
