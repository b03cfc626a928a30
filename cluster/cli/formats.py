"""`kvorum formats`: prints the formats of a data directory as JSON, also while its node runs."""

from __future__ import annotations

import json
import sys
from contextlib import closing
from pathlib import Path

from cluster.datadir import wrong_path
from cluster.runtime.exits import Exit
from storage import row_keys
from storage.engine.rocks import RocksEngine
from storage.migrations import detection


def main(data_dir: str, wal_dir: str) -> int:
    """Print the format versions of the directory, its WAL and its store. Returns the exit code.

    An empty `wal_dir` means DATA-DIR/wal. Only fields that have the same position in all formats are read.
    """
    where = Path(data_dir)
    try:
        directory = json.loads((where / detection.MEMBER).read_bytes())["format"]
        wal = detection.claimed_wal_format(Path(wal_dir) if wal_dir else where / "wal")
        if wal is None:
            raise ValueError("it has no readable WAL; give its --wal-dir")
        with closing(RocksEngine.view(where / "store")) as store:
            state = store.get(row_keys.STATE)
    except (OSError, ValueError, KeyError, TypeError) as error:
        print(f"kvorum: cannot read the formats of {where}: {wrong_path.explain(where) or error}", file=sys.stderr)
        return Exit.USAGE
    print(json.dumps({"directory": directory, "wal": wal, "store": state[0] if state else 0}))
    return 0
