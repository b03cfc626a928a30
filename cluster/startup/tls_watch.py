"""Makes a process follow its TLS files each second, logs failed reloads, and publishes what it has loaded.

A CA file can hold an old and a new CA during a rotation. In the peers' file, only the CA of this member's own chain
counts, because the other members report theirs. A member cannot know which CAs its clients use, so there each CA counts
until it has expired.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from cluster.config import listeners
from cluster.config.node import NodeConfig
from cluster.runtime import log
from cluster.runtime.loaded_files import Loaded, Publisher
from native import tls_survey

CHECK_SECONDS = 1.0


class TlsWatch:
    """Watches the TLS files of all sockets of the C library `lib`.

    `spares` are further TLS configurations, whose files are watched even if no socket uses them. `peer_files` are the
    pairs of a certificate and a CA file that are used for peer traffic.
    """

    def __init__(
        self,
        ffi: Any,
        lib: Any,
        run_dir: str,
        process: str,
        spares: Sequence[Mapping[str, str | int]] = (),
        peer_files: Sequence[tuple[str, str]] = (),
    ) -> None:
        self._ffi = ffi
        self._lib = lib
        self._publisher = Publisher(run_dir, process)
        self._spares = [tls_survey.spare(ffi, lib, config) for config in spares]
        self._peer_files = peer_files
        self._errors: set[str] = set()
        self._due = 0.0

    @classmethod
    def for_raft(cls, node: NodeConfig) -> TlsWatch:
        """Create the TlsWatch of the raft process. It covers the TLS files for peer traffic. If no gateway port uses
        TLS, it also covers the client port's files, which the metrics port then uses alone."""
        from native._poller import ffi, lib

        peers = node.peer_tls
        pairs = dict.fromkeys([(peers.certificate, peers.key), (peers.client_certificate, peers.client_key)])
        spares: list[Mapping[str, str | int]] = [
            {"certificate": certificate, "key": key, "ca": peers.ca, "crl": peers.crl}
            for certificate, key in pairs
            if certificate
        ]
        if node.tls and not any(map(listeners.encrypted, node.listen_gateway)):
            spares.append(node.tls.arguments)
        watch = cls(ffi, lib, node.run_dir, "raft", spares, [(certificate, peers.ca) for certificate, _ in pairs])
        if not spares and not peers.ca:  # there is no file to watch
            watch._due = float("inf")
        return watch

    def check(self) -> None:
        """Reload changed files, log new errors, and publish the files' validity and errors in the run directory. This
        happens at most once in CHECK_SECONDS."""
        now = time.monotonic()
        if now < self._due:
            return
        self._due = now + CHECK_SECONDS
        states = tls_survey.survey(self._ffi, self._lib)
        errors = {state.error for state in states if state.error}
        for error in sorted(errors - self._errors):
            log.warn(f"TLS: {error}")
        if self._errors and not errors:
            log.info("TLS: the files are usable again")
        self._errors = errors
        self._publisher.publish(
            one for state in states for one in files_of(state, (state.certificate, state.ca) in self._peer_files)
        )


def files_of(state: tls_survey.State, for_peers: bool) -> Iterator[Loaded]:
    """Yield an entry with the period of validity and any error for each file of the TLS configuration `state`.

    The CA file can get two entries: one for the CA that has signed this member's certificate, and one for all CAs in
    the file. With `for_peers`, the second is left out if the file has the signing CA.
    """
    periods = [(state.certificate, state.chain), (state.key, None), (state.crl, None), (state.ca, state.anchor)]
    if not (for_peers and state.anchor):
        periods.append((state.ca, state.trusted))
    for path, period in periods:
        if path:
            begins, ends = period or (None, None)
            yield Loaded(path, begins, ends, state.error if path == state.unusable else "")
