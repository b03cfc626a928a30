"""--compatible-with: the feature level and the store format of each release to which a cluster can go back.

The cluster's *feature level* selects the rules by which all members apply log entries.

A member with the setting publishes that release's feature level instead of its own. So it caps the cluster's level,
and with it the store's format, just as a member of that release would (cluster/apply/proposer/features.py). A format
never decreases, so the setting cannot take back a change. Pure.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from cluster import version
from cluster.config.settings import ConfigError
from storage import formats


class _Supported(NamedTuple):
    feature_level: int
    store_format: int


_PRESENT = _Supported(version.FEATURE_LEVEL, max(formats.STORES))
RELEASES = {
    "0.6": _Supported(5, formats.STORE_COMPRESSED),
    "0.7": _Supported(5, formats.STORE_COMPRESSED),
    "0.8": _Supported(5, formats.STORE_COMPRESSED),
    "0.9": _Supported(5, formats.STORE_COMPRESSED),
}
"""What each release supports, oldest first."""

_TOO_OLD = ("0.1", "0.2", "0.3", "0.4", "0.5")
"""The releases whose format this one cannot keep. They are refused, because the data would be converted for good."""

_RELEASE = re.compile(r"v?(\d+\.\d+)(\.\d+)?", re.ASCII)


def parse(text: str) -> str:
    """Normalize 0.8, 0.8.0 or v0.8.0 to its key in RELEASES; "" stays "". Raises ConfigError."""
    if not text:
        return ""
    match = _RELEASE.fullmatch(text.strip())
    if match and match[1] in _TOO_OLD:
        raise ConfigError(
            f"--compatible-with {match[1]}: kvorum {version.KVORUM} cannot keep the format of a release before 0.6. "
            "Finish that upgrade first: with kvorum 0.8.0 on all members, remove the setting from each, and restart "
            f"them one at a time. That cannot be undone. To keep the way back to {match[1]}, or to restore for that "
            "release, stay with 0.8.0"
        )
    if match is None or match[1] not in RELEASES:
        raise ConfigError(f"--compatible-with {text!r}: expected one of kvorum's releases {', '.join(RELEASES)}")
    return match[1]


def feature_level(release: str) -> int:
    """The highest feature level that `release` supports. "" means the running release."""
    return (RELEASES[release] if release else _PRESENT).feature_level


def store_format(release: str) -> int:
    """The newest store format that `release` reads. "" means the running release."""
    return (RELEASES[release] if release else _PRESENT).store_format


def oldest_reader(format: int) -> str:
    """The oldest of RELEASES that reads a store of this format, which is one of formats.STORES."""
    return next(release for release in RELEASES if store_format(release) >= format)


def conflict(release: str, format: int) -> str:
    """The error message if a store of this format is too new for --compatible-with `release`; otherwise ""."""
    if format <= store_format(release):
        return ""
    return (
        f"--compatible-with {release} comes too late: the store already has format {format}, which needs kvorum "
        f"{oldest_reader(format)} or later. Remove the setting. To go back to {release}, restore a snapshot with that "
        "release"
    )
