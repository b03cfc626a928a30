"""The addresses that a node listens on and advertises.

A listen address has a literal IP. 0.0.0.0 means every address of both IP families, and so does [::], which is
normalized to 0.0.0.0. Port 0 is kept until the supervisor chooses a port (cluster/startup/ports.py).

Besides etcd's peer and client ports, a node has three ports for kvorum's own clients: *native* for calls, *watch* for
watches, and *broadcast* for events that many watchers share. `get` returns the text of a setting, given its name.
"""

from __future__ import annotations

import contextlib
import ipaddress
import itertools
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from cluster.config import listeners
from cluster.config.default_host import default_host
from cluster.config.listeners import WILDCARD
from cluster.config.settings import BROADCAST_PORT, BY_NAME, METRICS_PORT, NATIVE_PORT, WATCH_PORT, ConfigError
from cluster.config.urls import CLIENT_SCHEMES, PEER_SCHEMES, Url, for_clients, parse_one, parse_urls
from cluster.config.values import Get

LISTENERS_MAX = 16
"""Maximum number of peer listeners, and of client listeners (native/src/zmtp/zmtp_inside.h,
native/src/edge/edge_inside.h)."""

_OWN_PORTS = {
    "listen-native-url": NATIVE_PORT,
    "listen-watch-url": WATCH_PORT,
    "listen-broadcast-url": BROADCAST_PORT,
    "listen-metrics-urls": METRICS_PORT,
}


class Addresses(NamedTuple):
    """The validated listen and advertise addresses of a node.

    `peers` are the advertised peer addresses, at least one. NodeConfig describes the other fields.
    """

    peers: tuple[str, ...]
    listen_peers: tuple[str, ...]
    listen_native: str
    listen_watch: str
    listen_broadcast: str
    listen_client: tuple[str, ...]
    listen_http: tuple[str, ...]
    listen_metrics: tuple[str, ...]
    advertise_client_urls: tuple[str, ...]
    advertise_native: str
    advertise_watch: str
    advertise_broadcast: str

    @property
    def wants_tls(self) -> str:
        """The name of the first client or metrics setting that has a URL with TLS; "" if there is none."""
        settings = {
            "listen-client-urls": self.listen_client,
            "listen-client-http-urls": self.listen_http,
            "listen-metrics-urls": self.listen_metrics,
        }
        return next((setting for setting, urls in settings.items() if any(map(listeners.encrypted, urls))), "")


def resolve(get: Get) -> Addresses:
    """Parse and validate the listen and advertise settings. Raises ConfigError."""
    peers = _listen(get, PEER_SCHEMES, "listen-peer-urls")
    if not peers:
        raise ConfigError("--listen-peer-urls: expected at least one URL")
    clients = _listen(get, CLIENT_SCHEMES, "listen-client-urls")
    http = _listen(get, CLIENT_SCHEMES, "listen-client-http-urls", clients)
    metrics = _listen(get, CLIENT_SCHEMES, "listen-metrics-urls")
    own = {
        setting: [_literal(setting, parse_one(setting, get(setting)))]
        for setting in ("listen-native-url", "listen-watch-url", "listen-broadcast-url")
    }
    others = {"listen-client-urls": clients, "listen-client-http-urls": http, "listen-metrics-urls": metrics}
    _check_distinct({"listen-peer-urls": peers, **own, **others})
    return Addresses(
        peers=_advertise_peers(get),
        listen_peers=_texts(peers),
        listen_native=own["listen-native-url"][0].text(),
        listen_watch=own["listen-watch-url"][0].text(),
        listen_broadcast=own["listen-broadcast-url"][0].text(),
        listen_client=_texts(clients),
        listen_http=_texts(http),
        listen_metrics=_texts(metrics),
        advertise_client_urls=_advertise_clients(get, clients),
        advertise_native=_advertise_own(get, "native"),
        advertise_watch=_advertise_own(get, "watch"),
        advertise_broadcast=_advertise_own(get, "broadcast"),
    )


def moved_ports(values: Mapping[str, str]) -> dict[str, str]:
    """New default URLs, by setting, for those of kvorum's own listeners whose default port an etcd setting has taken.

    These are the native, watch, broadcast and metrics listeners. kubeadm, for example, serves etcd's metrics on port
    2381, which is the default native port.
    """
    etcds = ("listen-peer-urls", "listen-client-urls", "listen-client-http-urls", "listen-metrics-urls")
    taken = {int(port) for setting in etcds for port in re.findall(r":(\d{1,5})\b", values.get(setting, ""))}
    free = (port for port in itertools.count(METRICS_PORT + 1) if port not in taken)
    return {
        setting: BY_NAME[setting].default.replace(str(port), str(next(free)))
        for setting, port in _OWN_PORTS.items()
        if port in taken and not values.get(setting)
    }


def movable(values: Mapping[str, str]) -> tuple[str, ...]:
    """The settings of the native, watch, broadcast and metrics listeners that the operator has neither set nor
    advertised. These listeners may move to any free port."""
    return tuple(
        setting
        for setting in _OWN_PORTS
        if setting not in values and not values.get(setting.replace("listen", "advertise"))
    )


def _texts(urls: Iterable[Url]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(url.text() for url in urls))


def _listen(get: Get, schemes: tuple[str, ...], setting: str, served: Sequence[Url] = ()) -> list[Url]:
    """The listen URLs of `setting`, without duplicates and without those that a wildcard address on their port covers.

    `served` are the listeners that the same process has from another setting. They are left out too, and count towards
    LISTENERS_MAX.
    """
    given = dict.fromkeys(_literal(setting, url) for url in parse_urls(setting, get(setting), schemes))
    every = {*given, *served}
    urls = [
        url for url in given if url not in served and (url.host == WILDCARD or url._replace(host=WILDCARD) not in every)
    ]
    if len(urls) + len(served) > LISTENERS_MAX:
        raise ConfigError(f"--{setting} has {len(urls)} addresses; expected at most {LISTENERS_MAX - len(served)}")
    return urls


def _literal(setting: str, url: Url) -> Url:
    """Validate a listen URL, and return it with a literal IP address as its host.

    Host names other than localhost are rejected, as in etcd: a name can resolve to several addresses,
    and these can change.
    """
    if url.path:
        return url
    try:
        ip = ipaddress.ip_address("127.0.0.1" if url.host.lower() == "localhost" else url.host.strip("[]"))
    except ValueError:
        raise ConfigError(f"--{setting} {url.text()}: expected an IP address or localhost to listen on") from None
    ip = getattr(ip, "ipv4_mapped", None) or ip
    if ip.is_unspecified:
        return url._replace(host=WILDCARD)
    return url._replace(host=f"[{ip}]" if ip.version == 6 else str(ip))


def _check_distinct(settings: Mapping[str, Sequence[Url]]) -> None:
    """Raise ConfigError if two listeners share an address. Only a port for etcd's clients can serve http and https."""
    every = [(setting, url) for setting, urls in settings.items() for url in urls if url.port or url.path]
    for (earlier, one), (setting, other) in itertools.combinations(every, 2):
        # Duplicates were removed, so if these two share a port, they are its http and https URLs.
        if setting == earlier and setting.startswith("listen-client-") and one.host == other.host and not one.path:
            continue
        overlap = one.host == other.host or WILDCARD in (one.host, other.host)
        if overlap and (one.port, one.path) == (other.port, other.path):
            if setting == earlier:
                raise ConfigError(f"--{setting}: {one.text()} and {other.text()} are the same address")
            raise ConfigError(f"--{setting} and --{earlier} are the same address: {other.text()}")


def _reachable(url: Url) -> Url:
    """The URL to advertise for a listener. As in etcd, 0.0.0.0 becomes this machine's address, and [::] localhost."""
    if url.host == WILDCARD:
        return url._replace(host=default_host())
    return url._replace(host="localhost") if url.host == "[::]" else url


def _advertise_peers(get: Get) -> tuple[str, ...]:
    """The advertised peer addresses: --initial-advertise-peer-urls, or else --listen-peer-urls.

    Without the first setting, this member's URLs in --initial-cluster take precedence over the listen URLs in two
    cases. One is that the member listens on a wildcard address. The other is that they are http://localhost:2380, which
    etcd advertises by default whatever its listen URLs are.
    """
    setting = "initial-advertise-peer-urls"
    if given := parse_urls(setting, get(setting), PEER_SCHEMES):
        return _texts(given)
    listen = parse_urls("listen-peer-urls", get("listen-peer-urls"), PEER_SCHEMES)
    entries = (part.strip().partition("=") for part in get("initial-cluster").split(","))
    named = ",".join(url for name, _, url in entries if name == get("name"))
    everywhere = any(url.host in (WILDCARD, "[::]") for url in listen)
    if named and (everywhere or named == BY_NAME["listen-peer-urls"].default):
        with contextlib.suppress(ConfigError):  # initial_cluster.py reports it, and only at a first start
            listen = parse_urls("initial-cluster", named, PEER_SCHEMES) or listen
            return _texts(listen)
    return _texts(map(_reachable, listen))


def _advertise_clients(get: Get, listen: Sequence[Url]) -> tuple[str, ...]:
    """The URLs to advertise to etcd's clients: --advertise-client-urls, or else the client listeners `listen`."""
    given = parse_urls("advertise-client-urls", get("advertise-client-urls"), CLIENT_SCHEMES)
    return tuple(map(for_clients, _texts(given or map(_reachable, listen))))


def _advertise_own(get: Get, port: str) -> str:
    """The advertised URL of the port named "native", "watch" or "broadcast"; by default its listen URL.

    Clients replace a wildcard address by the host that they connected to.
    """
    setting = f"advertise-{port}-url"
    return parse_one(setting, get(setting) or get(f"listen-{port}-url")).text()
