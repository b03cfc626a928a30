"""What the client says about a server's certificate that Python's ssl refuses (kvorum/_connections/tls_causes.py)."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

import pytest

from kvorum._connections.grpc import dialing
from kvorum.core.client_urls import ClientUrl, GrpcOptions, Tls
from tests.native.tls_chains import GUIDE, OPENSSL, Chain, Style, situations
from tests.timing import HANG_SECONDS

EMPTY_SETTINGS_FRAME = bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dialing, "DIAGNOSIS_SECONDS", HANG_SECONDS)


class Greeter(asyncio.Protocol):
    def connection_made(self, transport):
        transport.write(EMPTY_SETTINGS_FRAME)


def refusal(chain: Chain, directory: Path) -> str:
    """Empty if the client connects."""

    async def dial(context: ssl.SSLContext, tls: Tls) -> str:
        async with await asyncio.get_running_loop().create_server(Greeter, "127.0.0.1", 0, ssl=context) as server:
            url = ClientUrl(f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}", GrpcOptions(tls=tls))
            try:
                (await dialing.dial(url)).close()
            except dialing.Misconfigured as error:
                return str(error)
        return ""

    return asyncio.run(dial(chain.context(directory, serves=True), Tls(chain.write(directory)["ca"])))


@pytest.mark.parametrize(
    ("name", "style", "cause"),
    [
        ("one CA", GUIDE, "the same subject as its issuer"),
        ("renewed CA", OPENSSL, "its CA was renewed"),
        ("new key", Style("no identifiers", has_one_subject=False), "its issuer's name, but another key"),
        ("issued by a leaf", OPENSSL, "the CA that has this defect"),
        ("expired CA", Style("kubeadm", has_one_subject=False), "the dates of its CAs"),
        ("missing intermediate", OPENSSL, "its CA is not in"),
        ("self-signed", OPENSSL, "its CA is not in"),
    ],
)
def test_the_cause_is_named(name: str, style: Style, cause: str, tmp_path: Path) -> None:
    assert cause in refusal(situations()[name][style], tmp_path)


def test_a_certificate_with_the_subject_of_its_ca_can_be_added_to_the_ca_file(tmp_path: Path) -> None:
    chain = situations()["one CA"][GUIDE]
    assert not refusal(chain._replace(trusted=[*chain.trusted, *chain.presented]), tmp_path)
