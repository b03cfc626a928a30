#!/bin/sh
# Generate kvorum/etcd_pb2.py and its type stubs from kvorum/etcd.proto.
#
# The compiler's version is pinned, because generated code needs a protobuf runtime at least as new as its compiler, and
# users have different runtimes. grpcio-tools 1.75.1 contains protoc 6.31.1, the oldest version that setup.py permits.
set -eu
cd "$(dirname "$0")/.."
tools=build/proto-tools
ops/develop.sh proto-tools
$tools/bin/python -m pip install --quiet --disable-pip-version-check grpcio-tools==1.75.1 'setuptools<80'
$tools/bin/python -m grpc_tools.protoc -I . --python_out=. --pyi_out=. kvorum/etcd.proto
git diff --stat -- kvorum/etcd_pb2.py kvorum/etcd_pb2.pyi
