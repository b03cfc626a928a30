"""Which servers other than kvorum get routine progress requests. tests/bindings/ has the effect on etcd (C12)."""

from __future__ import annotations

import asyncio

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._grpc import progress


class Server:
    def __init__(self, version, member_id=1):
        self._version, self._member_id = version, member_id

    async def unary(self, path, *_, **__):
        if path.endswith("/MemberList"):
            return pb.MemberListResponse(header=pb.ResponseHeader(member_id=self._member_id)).SerializeToString()
        if isinstance(self._version, Exception):
            raise self._version
        return pb.StatusResponse(version=self._version).SerializeToString()


@pytest.mark.parametrize("version", ["3.4.31", "3.5.13", "3.6.0-rc.1", "3.10.0", errors.UserEmpty()])
def test_a_current_etcd_is_reliable_but_not_through_its_proxy(version):
    assert asyncio.run(progress.is_reliable(Server(version)))
    assert not asyncio.run(progress.is_reliable(Server(version, member_id=0)))


@pytest.mark.parametrize("version", ["3.3.27", "3.4.30", "3.5.0", "3.5.12", "", "unknown"])
def test_an_old_or_unknown_version_is_not(version):
    assert not asyncio.run(progress.is_reliable(Server(version)))
