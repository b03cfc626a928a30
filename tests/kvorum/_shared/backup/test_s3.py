"""The S3 store against a server that fails, hangs or lacks features, and against SeaweedFS behind a faulty proxy."""

from __future__ import annotations

import hashlib
import random
import ssl
import sys
import tracemalloc
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trustme

from kvorum._shared.backup import layout, s3
from kvorum._shared.backup.objects import MissingExtra, ObjectExists, ObjectMissing, StoreError, StoreUnavailable
from kvorum._shared.backup.s3 import S3Store, part_bytes
from kvorum._shared.backup.s3_client import Patience
from kvorum._shared.backup.store import open_store
from tests.kvorum._shared.backup.fake_s3 import (
    ACCESS_KEY,
    BUCKET,
    SECRET_KEY,
    Blob,
    FakeS3,
    Fault,
    Request,
    Upload,
    error,
)
from tests.kvorum._shared.backup.s3 import fake_s3, point_at, raw_client, seaweed  # noqa: F401
from tests.kvorum._shared.backup.seaweed import FaultyProxy
from tests.support.relay import Relay

PATIENT = Patience(connect_seconds=120, silence_seconds=120, retry_seconds=600, backoff_seconds=0)
SMALL, LARGE = b"small", random.Random(0).randbytes(2500)
WRITES = [("put_object", SMALL), ("complete_multipart_upload", LARGE)]
commits = pytest.mark.parametrize(("operation", "data"), WRITES, ids=["single", "multipart"])


@pytest.fixture
def server(fake_s3: FakeS3, monkeypatch: pytest.MonkeyPatch) -> FakeS3:  # noqa: F811
    monkeypatch.setattr(s3, "PART_BYTES", 1000)
    monkeypatch.setattr(s3, "READ_BYTES", 100)
    return fake_s3


@pytest.fixture
def store(server: FakeS3) -> Iterator[S3Store]:
    with S3Store(server.location, PATIENT) as opened:
        yield opened


def test_every_request_is_retried_after_every_transient_fault(server: FakeS3, store: S3Store) -> None:
    faults: list[Fault] = ["reset", "lose response", error(503, "SlowDown"), (502, {}, b"<html>"), error(429, "Busy")]
    server.page_size = 1
    for fault in faults:
        server.choose_fault = lambda request, fault=fault: fault if len(server.operations) % 2 else None
        assert (store.put("a", SMALL), store.put("b", LARGE)) == (len(SMALL), len(LARGE))
        assert [store.read(each.name) for each in store.list()] == [SMALL, LARGE]
        store.delete("a")
        store.delete("b")
        assert server.objects == {}


def test_data_that_is_altered_on_the_way_is_sent_again(server: FakeS3, store: S3Store) -> None:
    for operation, data in (("put_object", SMALL), ("upload_part", LARGE)):
        server.fail(operation, "alter request")
        store.put(operation, data)
        assert store.read(operation) == data


@commits
def test_a_writer_that_loses_a_race_is_told(server: FakeS3, store: S3Store, operation: str, data: bytes) -> None:
    def overtake(request: Request) -> None:
        if request.operation == operation:
            server.objects[request.key] = Blob(b"theirs")

    server.choose_fault = overtake
    with pytest.raises(ObjectExists):
        store.put("a", data)
    assert (store.read("a"), server.uploads) == (b"theirs", {})


@pytest.mark.parametrize("operation", ["upload_part", "complete_multipart_upload"])
def test_a_failed_upload_is_aborted(server: FakeS3, store: S3Store, operation: str) -> None:
    server.fail(operation, *[error(507, "StorageFull", "no space")] * 100)
    with pytest.raises(StoreUnavailable, match=r"cannot write s3://backups/archive/a at http.*StorageFull: no space"):
        store.put("a", LARGE)
    assert server.operations.count(operation) == PATIENT.attempts
    assert server.objects == server.uploads == {}


def test_an_upload_that_another_process_has_aborted_is_no_success(server: FakeS3, store: S3Store) -> None:
    server.fail("complete_multipart_upload", error(404, "NoSuchUpload"))
    with pytest.raises(StoreUnavailable, match="NoSuchUpload"):
        store.put("a", LARGE)


def test_a_hung_server_gets_two_attempts(server: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(S3Store, "_check_access", lambda self: None)
    server.choose_fault = lambda request: "hang"
    store = S3Store(server.location, replace(PATIENT, silence_seconds=0.1, retry_seconds=0.15))
    with store, pytest.raises(StoreUnavailable, match="did not respond in time"):
        store.read("a")
    assert len(server.operations) <= 2


@pytest.mark.integration
def test_the_attempt_after_a_stall_gets_a_new_connection(server: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    server.objects["archive/a"] = Blob(LARGE)
    with Relay(server.endpoint.removeprefix("http://")) as relay:
        point_at(f"http://{relay.address}", monkeypatch)
        with S3Store(server.location, replace(PATIENT, silence_seconds=2, attempts=2)) as store:
            downloads = [store.get("a") for _ in range(3)]
            beginnings = [next(download) for download in downloads]  # each takes a connection
            for beginning, download in zip(beginnings, downloads, strict=True):
                assert beginning + b"".join(download) == LARGE
            relay.stall()
            assert store.read("a") == LARGE


@pytest.mark.parametrize("has_ranges", [True, False])
def test_a_broken_download_resumes(server: FakeS3, store: S3Store, has_ranges: bool) -> None:
    server.objects["archive/a"], server.has_ranges = Blob(LARGE), has_ranges
    server.fail("get_object", "cut body", "reset", "cut body")
    assert store.read("a") == LARGE
    server.fail("get_object", *["cut body"] * 100)
    with pytest.raises(StoreUnavailable, match="cannot read"):
        store.read("a")


def test_a_download_does_not_mix_two_versions(server: FakeS3, store: S3Store) -> None:
    server.objects["archive/a"] = Blob(LARGE)
    server.fail("get_object", "cut body")
    chunks = store.get("a")
    next(chunks)
    server.objects["archive/a"] = Blob(LARGE[::-1])
    with pytest.raises(StoreUnavailable, match="replaced"):
        list(chunks)


def test_a_listing_shows_only_the_archive_and_is_never_cut_short(server: FakeS3, store: S3Store) -> None:
    server.page_size = 2
    for key in ("archive/", "archive/a", "archive/a copy", "archive/b/", "archive/b/c", "archive2/d", "e"):
        server.objects[key] = Blob(b"")
    assert [each.name for each in store.list()] == ["a", "b/c"]
    for body in (b"<html>Welcome</html>", b"<R><IsTruncated>true</IsTruncated></R>", b"<R><IsTrunc", b""):
        server.fail("list_objects_v2", None, *[(200, {}, body)] * 100)
        with pytest.raises(StoreError, match="cannot list"):
            list(store.list())


def test_only_idle_uploads_of_the_archive_are_cleaned_up(server: FakeS3, store: S3Store) -> None:
    old, server.page_size = Blob(b"", modified=0), 1
    server.uploads = {
        "dead": Upload("archive/s/a", initiated=0, parts={1: old, 2: old}),
        "dead without parts": Upload("archive/s/a", initiated=0),
        "slow": Upload("archive/s/b", initiated=0, parts={1: old, 2: Blob(b"")}),
        "new": Upload("archive/s/c"),
        "other folder": Upload("archive/t/a", initiated=0),
        "other archive": Upload("archive2/s/a", initiated=0),
    }
    assert store.clean_up(["s/"], layout.is_piece_name) == 0
    assert store.clean_up(["s/"]) == 2
    assert list(server.uploads) == ["slow", "new", "other folder", "other archive"]
    server.fail("list_multipart_uploads", error(501, "NotImplemented"))
    assert store.clean_up() == 0


def test_parts_fit_the_limits_of_s3() -> None:
    assert part_bytes(0) == part_bytes(50 << 30) == 8 << 20
    for size in (78 << 30, 1 << 40, 5 << 40):
        assert size * 1.2 / 10_000 <= part_bytes(size) <= 5 << 30


@pytest.mark.parametrize("expected", [0, 100, 6000, 24_000])
def test_all_parts_but_the_last_have_one_size(
    server: FakeS3, store: S3Store, monkeypatch: pytest.MonkeyPatch, expected: int
) -> None:
    monkeypatch.setattr(s3, "PARTS_MAX", 10)
    sizes: list[int] = []
    server.choose_fault = lambda request: sizes.append(len(request.body)) if "partNumber" in request.query else None
    store.put("a", [LARGE, SMALL, LARGE * 2], expected_bytes=expected)
    assert set(sizes[:-1]) == {3000 if expected == 24_000 else 1000}
    assert store.read("a") == LARGE + SMALL + LARGE * 2


def test_refused_multipart_uploads_become_one_put(server: FakeS3, store: S3Store) -> None:
    server.fail("create_multipart_upload", error(403, "AccessDenied"))
    assert store.put("a", LARGE) == len(LARGE)
    assert (store.read("a"), server.operations.count("put_object")) == (LARGE, 1)


def test_a_reader_waits_for_the_end_of_an_outage(server: FakeS3, caplog: pytest.LogCaptureFixture) -> None:
    server.objects["archive/a"] = Blob(LARGE)
    with S3Store(server.location, replace(PATIENT, outage_seconds=600)) as store:
        server.fail("get_object", "cut body", *[error(503, "ServiceUnavailable"), "reset"] * PATIENT.attempts)
        assert store.read("a") == LARGE
    assert "s for the storage" in caplog.text


def test_a_reader_does_not_wait_for_a_wrong_endpoint(server: FakeS3) -> None:
    server.stop()
    with pytest.raises(StoreUnavailable, match="check AWS_ENDPOINT_URL"):
        S3Store(server.location, replace(PATIENT, outage_seconds=600))


def test_replaced_credentials_are_read_again(server: FakeS3, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def rotate(key: str) -> None:
        (tmp_path / "keys").write_text(f"[default]\naws_access_key_id = {key}\naws_secret_access_key = {SECRET_KEY}\n")

    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "keys"))
    monkeypatch.setattr("kvorum._shared.backup.s3_client.RENEW_SECONDS", 0)
    rotate(ACCESS_KEY)
    with S3Store(server.location, PATIENT) as store:
        monkeypatch.setattr("tests.kvorum._shared.backup.fake_s3.ACCESS_KEY", "dummy-new-key")
        with pytest.raises(StoreError, match="does not know the access key"):
            store.put("a", SMALL, replace=True)
        rotate("dummy-new-key")
        assert store.put("a", SMALL, replace=True) == len(SMALL)


# ---- settings


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}, "no credentials"),
        ({"AWS_SECRET_ACCESS_KEY": ""}, "missing: AWS_SECRET_ACCESS_KEY"),
        ({"AWS_ACCESS_KEY_ID": "another"}, "does not know the access key"),
        ({"AWS_SESSION_TOKEN": f"{SECRET_KEY}\r"}, "line break"),
        ({"AWS_PROFILE": "missing"}, r"profile \(missing\) could not be found"),
        ({"AWS_ENDPOINT_URL": "127.0.0.1:1"}, "Invalid endpoint"),
        ({"AWS_REGION": "no region"}, "region_name"),
    ],
)
def test_wrong_settings_are_named_without_a_retry(
    server: FakeS3, monkeypatch: pytest.MonkeyPatch, settings: dict[str, str], message: str
) -> None:
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(StoreError, match=message) as caught:
        open_store(server.location)
    assert not isinstance(caught.value, StoreUnavailable)
    assert SECRET_KEY not in str(caught.value)
    assert len(server.operations) <= 1


def test_errors_show_no_secret_and_no_control_character(server: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    server.fail("list_objects_v2", error(403, "SignatureDoesNotMatch", f"{ACCESS_KEY}\r\n\x9b{SECRET_KEY}"))
    with pytest.raises(StoreError, match=r"the secret key is wrong.*: \*\*\* +\*\*\*\)$"):
        open_store(server.location)
    for location in ("s3://", "s3://key:hidden@bucket/a", "s3://bucket/a?secret=hidden", "s3://bucket/../a"):
        with pytest.raises(StoreError, match=r"s3://BUCKET/PREFIX|must not contain") as caught:
            open_store(location)
        assert "hidden" not in str(caught.value)
    point_at("http://user:hidden@127.0.0.1:1", monkeypatch)
    with pytest.raises(StoreUnavailable, match=r"at http://127.0.0.1:1: cannot connect \(Connection refused\)"):
        S3Store(server.location, PATIENT)


def test_a_missing_bucket_is_not_a_missing_object(server: FakeS3, store: S3Store) -> None:
    server.bucket = "another"
    for use in (lambda: open_store(server.location), lambda: store.read("a"), lambda: store.put("a", b"")):
        with pytest.raises(StoreError, match="the bucket does not exist") as caught:
            use()
        assert not isinstance(caught.value, ObjectMissing)


def test_a_profile_and_the_region(server: FakeS3, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    keys = f"aws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}"
    (tmp_path / "config").write_text(f"[profile backup]\n{keys}\nregion = first\n")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_PROFILE", "backup")
    regions: list[str] = []
    server.choose_fault = lambda request: regions.append(request.headers["authorization"].split("/")[2])
    open_store(server.location).close()
    monkeypatch.setenv("AWS_REGION", "second")
    with open_store(f"s3://{BUCKET}//a/b/") as store:
        assert regions == ["first", "second"]
        store.put("c", b"")
    assert list(server.objects) == ["a/b/c"]


def test_a_private_ca(server: FakeS3, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    secure = FakeS3(context)
    try:
        point_at(secure.endpoint, monkeypatch)
        monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "ca.pem"))
        trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
        with pytest.raises(StoreError, match=r"certificate verify failed.*AWS_CA_BUNDLE"):
            open_store(secure.location)
        authority.cert_pem.write_to_path(tmp_path / "ca.pem")
        with open_store(secure.location) as store:
            store.put("a", LARGE)
            assert store.read("a") == LARGE
    finally:
        secure.stop()


def test_without_the_library_the_error_says_what_to_install(server: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "boto3", None)
    with pytest.raises(MissingExtra, match="pip install boto3"):
        open_store(server.location)


# ---- real timeouts, and a real server


@pytest.mark.soak
def test_a_stalled_download_resumes_with_the_default_timeouts(server: FakeS3) -> None:
    server.objects["archive/a"] = Blob(LARGE)
    server.fail("get_object", "stall body", "hang")
    with open_store(server.location) as store:
        assert store.read("a") == LARGE


@pytest.mark.soak
def test_seaweed_names_wrong_settings(seaweed: FaultyProxy, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    with pytest.raises(StoreError, match="the bucket does not exist"):
        open_store("s3://missing/archive")
    for name, message in (("AWS_SECRET_ACCESS_KEY", "secret key is wrong"), ("AWS_ACCESS_KEY_ID", "the access key")):
        monkeypatch.setenv(name, "dummy-wrong")
        with pytest.raises(StoreError, match=message):
            open_store(seaweed.location)


@pytest.mark.soak
def test_seaweed_matches_a_dictionary_under_faults(seaweed: FaultyProxy, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    monkeypatch.setattr(s3, "PAGE_OBJECTS", 5)
    dice, model = random.Random(0), dict[str, bytes]()
    with S3Store(seaweed.location, replace(PATIENT, silence_seconds=1, attempts=30)) as store:
        seaweed.fault_rate = 0.15
        for step in range(80):
            name = f"{dice.randrange(3)}/{dice.randrange(12):02}"
            if name in model:
                with pytest.raises(ObjectExists):
                    store.put(name, b"again")
                assert store.read(name) == model.pop(name)
                store.delete(name)
            else:
                model[name] = dice.randbytes(2 * s3.PART_BYTES + 1 if step % 20 == 0 else dice.randrange(500_000))
                store.put(name, model[name])
        assert [each[:2] for each in store.list()] == [(name, len(model[name])) for name in sorted(model)]
        assert all(store.read(name) == data for name, data in model.items())
    assert set(seaweed.injected) == set(seaweed.faults)


@pytest.mark.soak
def test_seaweed_takes_a_large_object_in_bounded_memory(seaweed: FaultyProxy, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    point_at(f"http://127.0.0.1:{seaweed.target.port}", monkeypatch)  # the proxy would hold it in this process
    chunk, count = random.Random(0).randbytes(1_000_003), 120
    written, read = hashlib.sha256(chunk * count), hashlib.sha256()
    with S3Store(seaweed.location, PATIENT) as store:
        tracemalloc.start()
        try:
            store.put("large", (chunk for _ in range(count)))
            for each in store.get("large"):
                read.update(each)
            assert tracemalloc.get_traced_memory()[1] < 5 * s3.PART_BYTES
        finally:
            tracemalloc.stop()
    assert read.digest() == written.digest()


@pytest.mark.soak
def test_seaweed_drops_the_upload_of_a_dead_writer(seaweed: FaultyProxy, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    raw, key = raw_client(), f"{seaweed.location.split('/', 3)[3]}/snapshots/a"
    upload = raw.create_multipart_upload(Bucket=BUCKET, Key=key)["UploadId"]
    raw.upload_part(Bucket=BUCKET, Key=key, UploadId=upload, PartNumber=1, Body=b"part")
    with open_store(seaweed.location) as store:
        assert store.clean_up() == 0
        monkeypatch.setattr(s3, "UPLOAD_IDLE_SECONDS", -2)
        assert store.clean_up(["snapshots/"]) == 1
    assert raw.list_multipart_uploads(Bucket=BUCKET, Prefix=key).get("Uploads", []) == []
