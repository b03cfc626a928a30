#!/bin/sh
# Generate kvorum/etcd_pb2.py and its type stubs from kvorum/etcd.proto.
#
# The compiler's version is pinned, because generated code needs a protobuf runtime at least as new as its compiler, and
# users have different runtimes. grpcio-tools 1.71 contains protoc 5.29, the oldest version that setup.py permits.
set -eu
cd "$(dirname "$0")/.."
tools=build/proto-tools
ops/develop.sh proto-tools
if $tools/bin/python -c 'import sys; sys.exit(sys.version_info < (3, 14))'; then
    echo "kvorum: protoc has no package for $($tools/bin/python --version), so the first run compiles it with g++.
To avoid that, name a Python from 3.11 to 3.13: make proto KVORUM_PYTHON=/path/to/python3.13" >&2
fi
$tools/bin/python -m pip install --quiet --disable-pip-version-check 'grpcio-tools==1.71.*' 'setuptools<80'
$tools/bin/python -m grpc_tools.protoc -I . --python_out=. --pyi_out=. kvorum/etcd.proto
git diff --stat -- kvorum/etcd_pb2.py kvorum/etcd_pb2.pyi
