"""The packages that each Python client of etcd needs."""

from __future__ import annotations

NEEDS = {
    "python_etcd3": ["etcd3==0.12.0", "protobuf==3.20.3", "grpcio>=1.60", "six", "tenacity<7"],
    "python_aetcd": ["aetcd==1.0.0"],
}
