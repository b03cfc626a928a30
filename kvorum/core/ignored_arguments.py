"""The warning for an argument that python-etcd3's programs may pass, but that has no effect."""

import warnings

_PACKAGE_FOLDER = __file__.rpartition("core")[0]


def warn_ignored(argument: str, reason: str) -> None:
    """Emit a UserWarning, which points at the first line outside kvorum."""
    warnings.warn(f"{argument} has no effect {reason}", UserWarning, skip_file_prefixes=(_PACKAGE_FOLDER,))
