"""Reads and edits a member's configuration file. Pure.

name = "n1"                     the member's own part: written once, by the playbook or by hand, and then kept
#overridden: log-level = "warn"   returns when the inventory no longer has the setting
# From the inventory ...
log-level = "debug"             rewritten by every run
"""

from __future__ import annotations

import ipaddress
import json
import re
import tomllib
from collections.abc import Iterator, Mapping
from functools import lru_cache

from cluster.config.data_names import default_names
from cluster.deploy.facts import ETC, HOME

Value = str | int | bool | list[str]
Settings = Mapping[str, Value]

HEADER = "# Written by kvorum's playbook (docs/deploy.md).\n"
"""The first line of the playbook's files on the hosts. The playbook recognizes them by it, so it must not change."""
_INVENTORY = "# From the inventory. The playbook rewrites everything below this line.\n"
_OVERRIDDEN = "#overridden: "
_HOST_OF_URL = re.compile(r"(?<=://)(\[[^\]]*\]|[^:/,]+)(?=:\d)")
FIRST_START = ("initial-cluster", "initial-cluster-state", "initial-cluster-token", "discovery-srv")
"""The settings that matter only at a member's first start. A member that has data ignores them."""


def parse(text: str) -> dict[str, Value]:
    """The settings in the text of a configuration file. Raises ValueError."""
    return dict(_parsed(text))


@lru_cache(maxsize=1024)
def _parsed(text: str) -> Settings:
    return tomllib.loads(text.removeprefix("\ufeff"))


def normal_name(key: str) -> str:
    """The name of the setting that an inventory calls `key`, which may have capitals and underscores."""
    return key.strip().lower().replace("_", "-")


def text_of(value: Value | None) -> str:
    """A setting's value as text, in the form that the command line takes."""
    if isinstance(value, list):
        return ",".join(map(str, value))
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


def listed(settings: Settings, *names: str) -> tuple[str, ...]:
    """The comma-separated items of the first setting among `names` that is set."""
    text = next((text_of(settings[name]) for name in names if settings.get(name)), "")
    return tuple(item.strip().rstrip("/") for item in text.split(",") if item.strip())


def path(settings: Settings, name: str) -> str:
    """The absolute path that a setting names, or "" if it is not set. A relative path starts at HOME, the working
    directory of the member's unit."""
    text = text_of(settings.get(name))
    return (text if text.startswith("/") or not text else f"{HOME}/{text}").rstrip("/")


def data_dir(settings: Settings) -> str:
    return path(settings, "data-dir") or f"{HOME}/{default_names(str(settings.get('name', 'default')))[0]}"


def effective(settings: Settings) -> dict[str, str]:
    """The settings that matter to a member that has data, with their values as text."""
    return {name: text_of(value) for name, value in settings.items() if name not in FIRST_START}


def host_of(url: str) -> str:
    found = _HOST_OF_URL.search(url)
    return found[0].strip("[]").lower() if found else ""


def in_url(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def with_host(url: str, host: str) -> str:
    return _HOST_OF_URL.sub(in_url(host), url)


def as_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def is_wildcard(host: str) -> bool:
    return host in ("0.0.0.0", "::")


def is_loopback(host: str) -> bool:
    address = as_address(host)
    return address.is_loopback if address else host in ("localhost", "")


def own_part(text: str) -> str:
    """The member's own part of a configuration file: its text without the settings that come from the inventory."""
    own = text.replace("\r\n", "\n").partition(_INVENTORY)[0]
    return "".join(line.removeprefix(_OVERRIDDEN) for line in own.splitlines(keepends=True))


def render(own: str, inventory: Settings) -> str:
    """The text of a configuration file: the own part with overridden settings commented out, then the inventory's."""
    if not inventory:
        return own
    kept = (
        "".join(_OVERRIDDEN + line for line in text.splitlines(keepends=True)) if name in inventory else text
        for name, text in _statements(own)
    )
    return "".join(kept) + _INVENTORY + _lines(dict(sorted(inventory.items())))


def assign(own: str, values: Mapping[str, Value | None]) -> str:
    """The text `own` with these settings set. A value of None removes the setting."""
    present = {name: value for name, value in values.items() if value is not None}
    edited = []
    for name, text in _statements(own):
        if name not in values:
            edited.append(text)
        elif name in present:
            edited.append(_lines({name: present.pop(name)}))
    return "".join(edited) + _lines(present)


def secured(name: str, address: str, advertised: str) -> str:
    """The own part of the configuration file for a member of a new cluster, with TLS and CURVE."""
    values: dict[str, Value] = {"name": name, "data-dir": f"{HOME}/data", "auto-reclaim": True}
    at = in_url(address)
    values |= {
        "listen-client-urls": f"https://{at}:2379",
        "listen-peer-urls": f"https://{at}:2380",
        "listen-native-url": f"tcp://{at}:2381",
        "listen-watch-url": f"tcp://{at}:2382",
        "listen-broadcast-url": f"tcp://{at}:2383",
        "listen-metrics-urls": f"https://{at}:2384",
        "cert-file": f"{ETC}/server.pem",
        "key-file": f"{ETC}/server.key",
        "trusted-ca-file": f"{ETC}/clients-ca.pem",
        "client-cert-auth": True,
        "peer-cert-file": f"{ETC}/peer.pem",
        "peer-key-file": f"{ETC}/peer.key",
        "peer-trusted-ca-file": f"{ETC}/peer-ca.pem",
        "native-curve-secret-key": f"{ETC}/cluster.key_secret",
        "native-curve-allowed-keys": f"{ETC}/clients",
    }
    return like(values, name, address, advertised)


def like(other: Settings, name: str, address: str, advertised: str) -> str:
    """The own part of the configuration file for a new member that listens at `address`, and otherwise has the settings
    of the member `other`."""
    forcing = ("force-new-cluster", "force-new-cluster-bump-revision")
    personal = (*FIRST_START, *forcing, "name", "leader-priority", "distributed-tracing-instance-id")
    values: dict[str, Value] = {"name": name} | {key: value for key, value in other.items() if key not in personal}
    # Put the new member's host into the URLs. Loopback and wildcard addresses stay.
    for key in values:
        if key.startswith(("listen-", "advertise-", "initial-advertise-")) and other[key]:
            host = address if key.startswith("listen-") else advertised
            values[key] = ",".join(dict.fromkeys(_moved(url, host) for url in listed(other, key)))
    # If a port listens on a host other than the one to advertise, it needs an explicit advertise setting.
    for listen, advertise in _ADVERTISED.items():
        urls = [url for url in listed(values, listen) if not is_loopback(host_of(url))]
        if advertise not in values and any(host_of(url) != advertised for url in urls):
            values[advertise] = ",".join(with_host(url, advertised) for url in urls)
    return HEADER + _lines(values)


_ADVERTISED = {
    "listen-peer-urls": "initial-advertise-peer-urls",
    **{f"listen-{port}": f"advertise-{port}" for port in ("client-urls", "native-url", "watch-url", "broadcast-url")},
}


def _moved(url: str, host: str) -> str:
    return url if is_loopback(host_of(url)) or is_wildcard(host_of(url)) else with_host(url, host)


def _lines(values: Settings) -> str:
    """The settings as lines of TOML. JSON's strings, integers, booleans and lists are valid TOML too."""
    return "".join(f"{name} = {json.dumps(value, ensure_ascii=False)}\n" for name, value in values.items())


def _statements(text: str) -> Iterator[tuple[str, str]]:
    """Split a valid file into (name of a setting, its lines). The name is "" for a comment or a blank line."""
    pending = ""
    for line in text.removeprefix("\ufeff").removesuffix("\n").split("\n"):
        pending += line + "\n"
        try:
            name = next(iter(parse(pending)), "")
        except ValueError:  # the value continues on the next line
            continue
        yield name, pending
        pending = ""
