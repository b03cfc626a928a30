#!/bin/sh
# Make a package of kvorum in build/packages/, and print its path. The Makefile runs this.
#
# dist   the tarball of the release tree, which has its own Python and libraries (ops/release/)
# deb    that tree as a Debian package
# image  that tree as a container image
# wheel  kvorum (the client) and kvorum-server (a node), with the wheels of everything that they need. They install
#        without a compiler and a network, on machines with this processor, this version of Python and at least this
#        version of the C library:
#            pip install --no-index --find-links build/packages kvorum-server
set -eu
cd "$(dirname "$0")/.."
. ops/locked.sh
packages=build/packages
tools=build/package-tools

# Two builds of one commit are the same: the files in the packages have the time of the commit, and fixed permissions.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2> /dev/null || date +%s)}
export SOURCE_DATE_EPOCH
umask 022

get_tools() {
    ops/develop.sh package-tools
    pip_install $tools "$@" >&2
}

release() {
    get_tools patchelf py-rattler pyelftools
    $tools/bin/python -m ops.release "$1"
}

make_wheels() {
    ops/develop.sh compile
    export CFLAGS="-O2 ${CFLAGS:-}"
    .venv/bin/python -m native.compile # setup.py takes over this build
    get_tools pip auditwheel patchelf
    rm -rf $packages/*.whl build/raw
    KVORUM_PACKAGE=client .venv/bin/python -m pip wheel --quiet --no-build-isolation --no-deps --wheel-dir $packages .
    KVORUM_PACKAGE=server .venv/bin/python -m pip wheel --quiet --no-build-isolation --no-deps --wheel-dir build/raw .
    # This puts nghttp2 into the wheel. OpenSSL stays the system's, so its security updates protect the node, too.
    PATH=$PWD/$tools/bin:$PATH auditwheel repair --strip --exclude 'libssl.so.*' --exclude 'libcrypto.so.*' \
        --wheel-dir $packages build/raw/*.whl > build/auditwheel.log 2>&1 || { cat build/auditwheel.log >&2; exit 1; }
    requirements .venv age s3 > $tools/extras.txt
    $tools/bin/python -m pip download --quiet --only-binary :all: --find-links $packages --dest $packages \
        --requirement $tools/extras.txt $packages/kvorum*.whl pip
    echo "kvorum: these wheels install a node only on $(.venv/bin/python -m native.prerequisites --python)" >&2
    ls $packages/kvorum*.whl
}

field() { sed -n "s/^  \"$1\": \"\(.*\)\".*/\1/p" $root/usr/lib/kvorum/release.json; }

# dpkg owns only the tree in /usr/lib/kvorum, whose installer does the rest.
make_deb() {
    command -v dpkg-deb > /dev/null || { echo "kvorum: make deb needs dpkg-deb; make dist does not" >&2; exit 1; }
    archive=$(release dist)
    root=build/deb
    rm -rf $root $packages/kvorum_*.deb
    # The package owns the directory /opt/kvorum. That tells `install --uninstall` of a tarball to refuse.
    mkdir -p $root/DEBIAN $root/usr/lib/kvorum $root/opt/kvorum
    tar -xf "$archive" -C $root/usr/lib/kvorum --strip-components=1
    size=$(find $root -type f -printf '%s\n' | awk '{ kib += int(($1 + 1023) / 1024) } END { print kib }')
    install -m 755 ops/debian/* $root/DEBIAN
    install -m 755 ops/installer/check-upgrade $root/DEBIAN/preinst
    install -m 644 $root/usr/lib/kvorum/release.json $root/DEBIAN
    cat > $root/DEBIAN/control << END
Package: kvorum
Version: $(field version)
Architecture: $(field architecture)
Maintainer: The developers of kvorum
Installed-Size: $size
Depends: libc6 (>= $(field glibc))
Recommends: ca-certificates
Section: database
Priority: optional
Description: replicated key-value store with etcd's API
 A member of a kvorum cluster, and kvorumctl. Write the settings in
 /etc/kvorum/kvorum.toml, then run: systemctl enable --now kvorum
 .
 The manual is in /usr/share/doc/kvorum. The dashboards and the alert rules
 are in /usr/share/kvorum.
END
    package=$PWD/$packages/kvorum_$(field version)_$(field architecture).deb
    dpkg-deb --root-owner-group -Zgzip -z6 --build $root "$package" > /dev/null
    echo "$package"
}

case $1 in
    wheel) make_wheels ;;
    deb) make_deb ;;
    *) release "$1" ;;
esac
