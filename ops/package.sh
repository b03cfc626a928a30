#!/bin/sh
# Make the packages of kvorum, in build/packages/: `wheel` or `deb`. The Makefile runs this.
#
# wheel  kvorum (the client) and kvorum-server (a node), with the wheels of everything that they need. They install
#        without a compiler and a network, on machines with this processor, this version of Python and at least this
#        version of the C library:
#            pip install --no-index --find-links build/packages kvorum-server
# deb    both of them and the extras age and s3, with their Python environment, for this release of Debian
set -eu
cd "$(dirname "$0")/.."
. ops/locked.sh
packages=build/packages

# Two builds of one commit are the same: the files in the packages have the time of the commit, and fixed permissions.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2> /dev/null || date +%s)}
export SOURCE_DATE_EPOCH
umask 022

make_wheels() {
    ops/develop.sh compile
    .venv/bin/python -m native.compile # setup.py takes over this build
    tools=build/package-tools
    [ -x $tools/bin/pip ] || .venv/bin/python -m venv $tools
    pip_install $tools pip auditwheel patchelf
    rm -rf $packages build/raw
    KVORUM_PACKAGE=client .venv/bin/python -m pip wheel --quiet --no-build-isolation --no-deps --wheel-dir $packages .
    KVORUM_PACKAGE=server .venv/bin/python -m pip wheel --quiet --no-build-isolation --no-deps --wheel-dir build/raw .
    # This puts nghttp2 into the wheel. OpenSSL stays the system's, so its security updates protect the node, too.
    PATH=$PWD/$tools/bin:$PATH auditwheel repair --strip --exclude 'libssl.so.*' --exclude 'libcrypto.so.*' \
        --wheel-dir $packages build/raw/*.whl > build/auditwheel.log 2>&1 || { cat build/auditwheel.log >&2; exit 1; }
    requirements .venv age s3 > $tools/extras.txt
    $tools/bin/python -m pip download --quiet --only-binary :all: --find-links $packages --dest $packages \
        --requirement $tools/extras.txt $packages/kvorum*.whl pip
}

make_deb() {
    root=build/deb
    rm -rf $root
    DESTDIR=$PWD/$root bindir=/usr/bin unitdir=/lib/systemd/system ops/install
    version=$(sed -n 's/^__version__ = "\(.*\)"/\1/p' kvorum/__init__.py)
    architecture=$(dpkg --print-architecture)
    openssl=$(readelf -d native/_edge.abi3.so | sed -n 's/.*\[libssl\.so\.\(.*\)\]/libssl\1/p')
    size=$(find $root -type f -printf '%s\n' | awk '{ kib += int(($1 + 1023) / 1024) } END { print kib }')
    mkdir $root/DEBIAN
    install -m 755 ops/debian/* $root/DEBIAN
    cat > $root/DEBIAN/control << END
Package: kvorum
Version: $version
Architecture: $architecture
Maintainer: The developers of kvorum
Installed-Size: $size
Depends: $(ls $root/opt/kvorum/lib), $openssl, libstdc++6, zlib1g
Section: database
Priority: optional
Description: replicated key-value store with etcd's API
 A member of a kvorum cluster, and kvorumctl. Write the settings in
 /etc/kvorum/kvorum.toml, then run: systemctl enable --now kvorum
 .
 The manual is in /usr/share/doc/kvorum. The dashboards and the alert rules
 are in /usr/share/kvorum.
END
    dpkg-deb --root-owner-group --build $root "$packages/kvorum_${version}_$architecture.deb"
}

make_wheels
[ "$1" = wheel ] || make_deb
ls -sh $packages
