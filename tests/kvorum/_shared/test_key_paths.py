"""No error repeats a secret key that was passed in place of its path, and an empty path turns no encryption off."""

import traceback

import pytest

import kvorum
import kvorum.aio
from kvorum._shared.backup import encryption
from kvorum.keys import Curve

MARK = "Zq81xW4e"
KEYS = {
    "Z85": f"{MARK}/o.:+=^!*?&<>()[]{{}}@%$#0123456789",
    "plain Z85": MARK * 5,
    "certificate": f'curve\n    secret-key = "{MARK * 5}"\n',
    "PEM": f"-----BEGIN PRIVATE KEY-----\n{MARK * 8}\n-----END PRIVATE KEY-----\n",
    "long PEM": f"-----BEGIN PRIVATE KEY-----\n{MARK * 800}\n-----END PRIVATE KEY-----\n",
    "age": f"AGE-SECRET-KEY-1{MARK * 7}",
}
ARGUMENTS = ("curve_server_key", "curve_client_key", "ca_cert", "cert_cert", "cert_key")

every_key = pytest.mark.parametrize("key", KEYS.values(), ids=KEYS)
every_client = pytest.mark.parametrize("client", [kvorum.client, kvorum.aio.client], ids=["sync", "asyncio"])


def assert_silent(error):
    """Also in the exceptions that `from None` hides, because error trackers record them."""
    while error is not None:
        assert MARK not in repr(error) + "".join(traceback.format_exception(error))
        error = error.__context__


@every_key
@every_client
def test_a_client_does_not_repeat_a_key(client, key):
    for argument in ARGUMENTS:
        with pytest.raises((OSError, ValueError), match=f"{argument}: .* not the key itself") as raised:
            client("127.0.0.1:1", **{argument: key})
        assert_silent(raised.value)


@every_key
def test_the_readers_of_key_files_do_not_repeat_a_key(key):
    for read in (encryption.load_identities, encryption.load_recipients, lambda keys: Curve.of(*keys)):
        with pytest.raises((OSError, encryption.EncryptionError)) as raised:
            read([key, key])
        assert_silent(raised.value)


@every_client
@pytest.mark.parametrize("argument", ARGUMENTS)
def test_an_empty_path_is_refused(client, argument):
    with pytest.raises(ValueError, match=f"{argument} is empty"):
        client("127.0.0.1:1", **{argument: ""})


def test_a_missing_file_with_an_ordinary_name_is_named():
    with pytest.raises(OSError, match=r"/etc/kvorum/no-such-directory/cluster\.key"):
        Curve.of("/etc/kvorum/no-such-directory/cluster.key", "app.key_secret")
