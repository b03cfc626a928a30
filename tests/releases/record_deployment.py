"""Deploys a cluster on the planner's model of hosts, and writes its secrets directory. record_data.py runs this file
with a release's modules. The keys are made for this recording, and protect nothing.

The cluster has a user, a monitoring host and a backup agent, and is between ROTATE and RETIRE.
"""

from __future__ import annotations

import json
import sys
from dataclasses import asdict
from pathlib import Path

from cluster.deploy import inventory
from tests.deploy.world import World

GROUPS = {"all": ("h1", "h2", "h3", "h4"), "kvorum": ("h1", "h2", "h3"), "kvorum_monitoring": ("h4",)}
COMMON = {
    "kvorum_package": "kvorum.deb",
    "kvorum_users": {"shop": {"readwrite": "/shop/", "read": ["/config/", "/flags/"]}},
    "kvorum_settings": {"quota-backend-bytes": 4 << 30},
    "kvorum_certificate_days": 400,
    "kvorum_wait_seconds": 60,
}
VARIABLES = {
    "h1": COMMON | {"kvorum_name": "first", "kvorum_host_settings": {"leader-priority": 10}},
    "h2": COMMON | {"kvorum_certificate_names": ["db.example.com"], "kvorum_daily_backups": False},
    "h3": COMMON | {"kvorum_address": "h3", "kvorum_backup_agent": {"BACKUP_ARCHIVE": "/srv/archive"}},
    "h4": COMMON,
}


def main(directory: Path) -> None:
    world, given = World(), inventory.Given("/site/hosts.yml", GROUPS, GROUPS["all"], VARIABLES)
    world.inventory = inventory.validate(given, lambda path: "", lambda path: world.package)
    world.want(secrets="/site/hosts.secrets")
    assert world.run() == ()
    assert world.run(rotate=("ca", "curve")) == ()
    files = {f"hosts.secrets/{name}": text for name, text in world.secrets.items()}
    files["hosts.json"] = json.dumps({alias: asdict(facts) for alias, facts in world.observe().items()}, indent=1)
    for name, text in files.items():
        (directory / "site" / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / "site" / name).write_text(text)
    print(json.dumps({"now": world.now, "inventory": asdict(given)}))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
