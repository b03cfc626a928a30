"""Finds, reads and writes the secrets directory. keyring.py describes its files."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable, Mapping
from pathlib import Path

from cluster.certificates import files
from cluster.deploy.codec import as_bytes, as_text
from cluster.deploy.steps import Refusal
from kvorum._shared.filesystem import is_dir, is_file, sync_dir

FILE_BYTES_MAX = 1 << 20


def locate(inventory: str, configured: str, note: Callable[[str], None]) -> str:
    """The path of an inventory's secrets directory: `configured`, else the one that exists, else .NAME.secrets beside
    the inventory. Raises Refusal if several exist, or if Ansible would read it as part of the inventory.

    If the inventory is a directory, Ansible reads every file below it as a list of hosts, except hidden ones. So the
    default name begins with a dot. Release 0.3.0 used NAME.secrets, for which `note` gets a warning.
    """
    source = Path(inventory)
    visible = source.with_name(re.sub(r"\.(ya?ml|ini|json|toml)$", "", source.name) + ".secrets")
    hidden = visible.with_name(f".{visible.name}")
    if configured:
        folder = Path(os.path.abspath(os.path.expanduser(configured)))
    else:
        existing = [path for path in (hidden, visible, *sorted(source.glob("*.secrets"))) if is_dir(path)]
        if len({path.resolve() for path in existing}) > 1:
            raise Refusal(f"both {existing[0]} and {existing[-1]} exist: move one away, or set kvorum_secrets")
        folder = existing[0] if existing else hidden
    # Check whether the folder is below the inventory's directory without being hidden.
    above = source if is_dir(source) else source.parent
    if folder.is_relative_to(above) and not any(part.startswith(".") for part in folder.relative_to(above).parts):
        rename = shlex.join(["mv", str(folder), str(folder.with_name(f".{folder.name}"))])
        text = f"with {above} as its inventory, Ansible reads the passwords in {folder} as hosts. Hide them: {rename}"
        if configured:
            text += ", and change kvorum_secrets"
        if is_dir(source):
            raise Refusal(text)
        note(text)
    return str(folder)


def read(path: str) -> str:
    """The text of a small file on the controller. Raises Refusal if it exceeds FILE_BYTES_MAX, and OSError."""
    with open(os.path.expanduser(path), "rb") as file:
        content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise Refusal(f"{path} is larger than {FILE_BYTES_MAX} bytes")
    return as_text(content)


def load(directory: str) -> dict[str, str]:
    root = Path(directory)
    paths = [*root.glob("[!.]*"), *root.glob("clients/*/[!.]*")]
    return {path.relative_to(root).as_posix(): read(str(path)) for path in paths if is_file(path)}


def keep(directory: str, texts: Mapping[str, str]) -> None:
    """Write the files durably, in their order."""
    root = Path(directory)
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    root.chmod(0o700)  # the operator may have made it, for a password or a CA
    for name, text in texts.items():
        for parent in reversed(Path(name).parents):
            (root / parent).mkdir(mode=0o700, exist_ok=True)
            sync_dir((root / parent).parent)
        files.write(str(root / name), as_bytes(text), 0o600)
