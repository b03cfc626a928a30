"""`kvorum node` with fake child processes: python -m tests.fakes.node FLAG..., with the flags of `kvorum node`."""

import os
import sys

from cluster.cli import main
from cluster.supervisor import supervisor

supervisor.CHILDREN = {name: f"tests.fakes.{name}" for name in supervisor.CHILDREN}

if __name__ == "__main__":
    assert "KVORUM_PARENT" not in os.environ
    sys.exit(main.main(["node", *sys.argv[1:]]))
