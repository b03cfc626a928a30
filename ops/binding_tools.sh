# Checks for the tools that build the Node and Java clients. ops/develop.sh and ops/bindings.sh source it.

has_node() {
    command -v npm > /dev/null && node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' 2> /dev/null
}

# A JRE has no javac.
has_jdk() {
    javac -version 2>&1 | awk '$1 == "javac" && $2 + 0 >= 25 { found = 1 } END { exit !found }'
}

has_maven() {
    mvn --batch-mode --quiet --version 2> /dev/null | grep -o '[0-9]*\.[0-9]*' |
        awk -F . '$1 * 100 + $2 >= 310 { found = 1 } END { exit !found }'
}
