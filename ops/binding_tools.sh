# Checks for the tools that build the Node and Java clients. ops/develop.sh and ops/bindings.sh source it.

has_node() {
    node -e 'const [major, minor] = process.versions.node.split("."); process.exit(major * 100 + +minor >= 1818 ? 0 : 1)' \
        2> /dev/null
}

# A JRE has no javac.
has_jdk() {
    javac -version 2>&1 | awk '$1 == "javac" && $2 + 0 >= 17 { found = 1 } END { exit !found }'
}
