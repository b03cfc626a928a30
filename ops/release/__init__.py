"""Builds the release tree, and its archive and image. ops/package.sh runs this with the tools that it needs.

    conda-forge (locks/) ──▶ build environment ──▶ kvorum, compiled ──┐
                        └──▶ Python, OpenSSL, nghttp2 ────────────────┼──▶ tree ──▶ archive, image, Debian package
    PyPI (ops/constraints.txt) ──▶ libraries ─────────────────────────┘

The tree runs from any directory, and needs only glibc from the host:

    bin/kvorum, bin/kvorumctl   copies of launcher.c, which run the scripts of the same names in libexec/
    libexec/python, lib/        Python, with kvorum and all libraries
    install, share/kvorum/      ops/install, and the files that it needs
    share/doc/kvorum/           the manual
    COMPONENTS.txt              the versions and licences of everything in the tree
    release.json                what the installer and the playbook need to know about the release
"""
