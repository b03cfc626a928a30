"""The members' CURVE files, and the rotation of the cluster's key.

    members accept the new key too (FILE.next) ──▶ clients get it ──(the operator retires the old)──▶ it replaces FILE

Each member also has a client key of the user root, for its backups and for the playbook's own calls.

The cluster's *active* keys are those in the secrets directory that the operator has not retired, oldest first. The
*holders* are the machines that count as present members. `site.is_complete` says that every member is on a reachable
host of the inventory. Pure, but for the randomness of new keys.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from cluster.config import curve
from cluster.deploy.facts import ETC
from cluster.deploy.keyring import CURVE, stem
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import File, private

SECRET_KEY = "native-curve-secret-key"
ALLOWED_KEYS = "native-curve-allowed-keys"
NEXT = ".next"
MEMBER_KEY = f"{ETC}/member.key_secret"
_OF_MEMBER = "deploy-member-"


def public_key(text: str) -> str:
    found = re.search(r"""^\s*public-key\s*=\s*["']?([^"'\s]{40})""", text, re.MULTILINE)
    return found[1] if found else ""


def public_file(secret: str) -> str:
    """The text of the public key file that belongs to the secret key file `secret`."""
    user = re.search(r"^\s*user\s*=.*\n", secret, re.MULTILINE)
    return f'metadata\n{user[0] if user else ""}curve\n    public-key = "{public_key(secret)}"\n'


def public_path(machine: Machine) -> str:
    """The path of the cluster's public key on a member: beside the secret key, unless another file has that name."""
    beside = machine.path(SECRET_KEY).removesuffix("_secret")
    is_taken = beside in map(machine.path, (SECRET_KEY, "key-file", "peer-key-file"))
    return f"{ETC}/cluster.key" if is_taken else beside


def held(machine: Machine) -> list[str]:
    """The texts of the machine's secret key files: the present key, and the next one if it has one."""
    texts = (machine.facts.files.get(machine.path(SECRET_KEY) + suffix, "") for suffix in ("", NEXT))
    return [text for text in texts if public_key(text)]


class CurveKeys:
    """The state of the cluster's CURVE key in this round, in the secrets directory and on the members."""

    def __init__(self, site: Site) -> None:
        self.site = site
        keyring = site.keyring
        self.machines = [machine for machine in site.machines if machine.path(SECRET_KEY)]
        self.holders = [machine for machine in site.holders if machine in self.machines and held(machine)]
        self.active = [keyring.get(f"{stem(CURVE, number)}.key_secret") for number in keyring.active(CURVE)]
        self._of_clients = [keyring.get(f"clients/{name}/cluster.key") for name in sorted(keyring.clients)]

    @property
    def is_rotating(self) -> bool:
        newest = public_key(self.active[-1])
        return len(self.active) > 1 or any(public_key(held(machine)[0]) != newest for machine in self.holders)

    @property
    def for_clients(self) -> str:
        """The text of the cluster's public key file that clients should have: the newest key once all members accept
        it, and until then the key that the members use now."""
        site = self.site
        newest = public_key(self.active[-1])
        accepted = [[public_key(text) for text in held(machine)] for machine in self.holders]
        # Once any client has the newest key, the choice does not go back to the older one.
        is_given = newest in map(public_key, self._of_clients)
        if not accepted or is_given or (site.is_complete and all(newest in keys for keys in accepted)):
            return public_file(self.active[-1])
        return public_file(held(self.holders[0])[0])

    def _secret_keys(self, machine: Machine) -> tuple[str, str | None]:
        """The texts of the secret key files that the machine should have: the present key, and the next one or None.

        The newest key stays the next one until the operator has retired the present key, and every client and member
        has the newest public key. Then it becomes the present key.
        """
        newest = self.active[-1]
        # A host that has no key in use yet takes another member's. In a new cluster, it takes the oldest active key.
        present = next((held(other)[0] for other in (machine, *self.holders) if other in self.holders), self.active[0])
        copies = [*self._of_clients, *(other.facts.files.get(public_path(other), "") for other in self.holders)]
        distributed = {public_key(text) for text in copies} - {""}
        is_unused = distributed == {public_key(newest)}
        if public_key(present) not in map(public_key, self.active) and is_unused:
            present = newest
        return present, None if public_key(present) == public_key(newest) else newest

    def files(self, machine: Machine) -> Iterator[File]:
        """Yield the CURVE files that the machine should have: the cluster's secret and public keys, the member's own
        client key, and the public keys of the clients and members that may connect.

        A file without content is to be removed. A file that is not listed stays as it is.
        """
        if machine not in self.machines:
            return
        site = self.site
        files = machine.facts.files
        directory = machine.path(ALLOWED_KEYS)
        present, following = self._secret_keys(machine)
        yield private(machine.path(SECRET_KEY), present)
        yield private(machine.path(SECRET_KEY) + NEXT, following)
        if public_key(files.get(public_path(machine), "")) != public_key(self.for_clients):
            yield File(public_path(machine), self.for_clients)

        # Collect the secret keys of all who may connect, by the name of their file in the directory of allowed keys.
        secrets = {f"{_OF_MEMBER}{_file_name(other)}": other.facts.files.get(MEMBER_KEY, "") for other in self.machines}
        if not public_key(files.get(MEMBER_KEY, "")):
            secrets[f"{_OF_MEMBER}{_file_name(machine)}"] = member_key = curve.generate("root")[1]
            yield private(MEMBER_KEY, member_key)
        of_client = _prefix_of_clients(site)
        for name in sorted(site.keyring.clients):
            secrets[f"{of_client}{name}"] = site.keyring.get(f"clients/{name}/client.key_secret")
        allowed = {f"{name}.key": public_file(text) for name, text in secrets.items() if public_key(text)}
        # A joining host also gets every key that an existing member allows, such as those added by hand.
        if self.holders and machine not in self.holders:
            allowed = _allowed(self.holders[0]) | allowed
        # Only files with the playbook's prefixes are removed, and members' keys only while all members are reachable.
        unwanted = (of_client, _OF_MEMBER) if site.is_complete else (of_client,)
        for name in sorted({*allowed, *_allowed(machine)}):
            if name.startswith(unwanted) and name.removesuffix(".key") not in secrets:
                yield File(f"{directory}/{name}", None)
            elif name in allowed:
                yield File(f"{directory}/{name}", allowed[name])


def is_only_on_members(site: Site, user: str) -> bool:
    """Whether the members allow a client key that this secrets directory made for `user`, although the directory has no
    files of that user. That suggests an outdated copy of the directory."""
    name = f"{_prefix_of_clients(site)}{user}.key"
    return user not in site.keyring.clients and any(name in _allowed(machine) for machine in site.holders)


def _prefix_of_clients(site: Site) -> str:
    """The prefix of the names under which the members store this secrets directory's client keys.

    The keys of a lost secrets directory have another prefix, so they stay allowed.
    """
    return f"deploy-{site.keyring.record.id[:8]}-"


def _file_name(machine: Machine) -> str:
    return re.sub(r"[^\w.:@-]", "_", machine.name)[:200]


def _allowed(machine: Machine) -> dict[str, str]:
    """The files in the machine's directory of allowed keys, by name."""
    prefix = machine.path(ALLOWED_KEYS) + "/"
    files = machine.facts.files.items()
    return {
        path.removeprefix(prefix): text for path, text in files if path.startswith(prefix) and path.endswith(".key")
    }
