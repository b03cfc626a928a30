"""Fixtures with an empty archive in a bucket: `fake_s3`, and `seaweed` for soak tests. Import them by name.

Both have `location` and `environment`, and put the latter into os.environ. Every test that may reach boto3 needs one of
them or point_at(): dummy credentials and a loopback endpoint keep boto3 away from AWS and from the metadata service.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterator
from functools import cache
from typing import Any

import pytest

from tests.kvorum._shared.backup.fake_s3 import ACCESS_KEY, BUCKET, SECRET_KEY, FakeS3
from tests.kvorum._shared.backup.seaweed import FaultyProxy, Seaweed
from tests.shell_settings import NO_AWS_ACCOUNT


def point_at(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Replace all settings for AWS in the environment, and return the new ones."""
    assert "127.0.0.1:" in endpoint
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    environment = {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        **NO_AWS_ACCOUNT,
    }
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    return environment


def raw_client() -> Any:
    """boto3's own client for the server that point_at() has chosen."""
    import boto3

    assert "127.0.0.1:" in os.environ["AWS_ENDPOINT_URL"]
    return boto3.session.Session().client("s3")


@cache
def _model_loader() -> Any:
    from botocore import loaders

    return loaders.create_loader()


@pytest.fixture
def fake_s3(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeS3]:
    # Otherwise each store parses boto3's description of S3 again, which costs more than most tests.
    monkeypatch.setattr("botocore.session.create_loader", lambda _: _model_loader())
    server = FakeS3()
    server.environment = point_at(server.endpoint, monkeypatch)
    yield server
    server.stop()


_shared_seaweed: list[Seaweed] = []


@pytest.fixture
def seaweed(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[FaultyProxy]:
    """A proxy to SeaweedFS, which injects no faults until `fault_rate` is set. A module's tests share the server."""

    def stop() -> None:
        _shared_seaweed.pop().kill()

    is_new = not _shared_seaweed
    if is_new:
        _shared_seaweed.append(Seaweed(tmp_path_factory.mktemp("seaweed")))
        request.node.getparent(pytest.Module).addfinalizer(stop)
    proxy = FaultyProxy(_shared_seaweed[0])
    proxy.location = f"s3://{BUCKET}/{secrets.token_hex(4)}/archive"
    proxy.environment = point_at(proxy.endpoint, monkeypatch)
    try:
        if is_new:
            raw_client().create_bucket(Bucket=BUCKET)
        yield proxy
    finally:
        proxy.stop()
