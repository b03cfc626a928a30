"""The last step of a build: the tree has every module that kvorum imports, and a compiled node that serves."""

import ast
import importlib
import subprocess
import sys
from pathlib import Path

import kvorum_server

from kvorum import testing

_SERVER = Path(kvorum_server.__file__).parent
_FOR_OTHERS = {"mypyc", "pytest", "setuptools", "_typeshed"}
"""Only a build, a type checker or an application's tests import these."""


def _imported() -> set[str]:
    """The top-level modules, also those that are imported lazily."""
    nodes = [node for path in _SERVER.rglob("*.py") for node in ast.walk(ast.parse(path.read_bytes()))]
    names = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    names += [node.module or "" for node in nodes if isinstance(node, ast.ImportFrom)]
    return {name.partition(".")[0] for name in names}


def main() -> None:
    sys.path.append(str(_SERVER))
    for name in sorted({*_imported(), "boto3", "pyrage", "grpc"} - _FOR_OTHERS):
        importlib.import_module(name)
    if importlib.import_module("native.compile").current() is None:
        sys.exit("the compiled modules are missing")
    with testing.cluster() as cluster:
        ctl = [f"{sys.prefix}/bin/kvorumctl", f"--endpoints={cluster.members[0].endpoint}"]
        subprocess.run([*ctl, "put", "greeting", "hello"], check=True, stdout=subprocess.DEVNULL)
        if cluster.client().get("greeting")[0] != b"hello":
            sys.exit("a get does not return what was put")


if __name__ == "__main__":
    main()
