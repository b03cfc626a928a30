"""The examples of docs/develop/recipes.md in Node and Java print what their comments say.

tests/system/client/test_python_page.py runs those in Python.
"""

import os
import re

import pytest

from tests.bindings.programs import JAVA, NODE, QUICK_JVM, ROOT, require, run
from tests.support import manual
from tests.system.harness.cluster import Cluster

PAGE = (ROOT / "docs/develop/recipes.md").read_text()
PYTHON_ONLY = ("Counters and barriers", "When a member fails")


def node_command(folder, program):
    (folder / "node_modules").mkdir()
    (folder / "node_modules/kvorum").symlink_to(NODE)
    (folder / "recipes.mjs").write_text(program)
    return ["node", "recipes.mjs"]


def java_command(folder, program):
    (folder / "Recipes.java").write_text(program)
    classpath = os.pathsep.join(str(JAVA / "target" / name) for name in ("kvorum.jar", "lib/*"))
    return ["java", *QUICK_JVM, "-cp", classpath, "Recipes.java"]


def test_each_recipe_is_shown_in_all_three_languages():
    titles = [title for title in re.findall(r"^## (.*)", PAGE, re.M) if title not in PYTHON_ONLY]
    assert titles
    for title in titles:
        assert re.findall(r"^```(\w+)", manual.section(title, "recipes"), re.M) == ["python", "js", "java"], title


@pytest.mark.parametrize(
    ("binding", "fence", "command"), [("node", "js", node_command), ("java", "java", java_command)]
)
def test_the_examples_print_what_their_comments_say(tmp_path, binding, fence, command):
    require(binding)
    frame, *examples = manual.blocks(PAGE, fence)
    program = frame.replace("...", "".join(f"{{\n{example}}}\n" for example in examples))
    expected = re.findall(r"; // (.*)", program)
    assert expected
    with Cluster(tmp_path / "cluster", nodes=1, shared=True) as cluster:
        assert run([*command(tmp_path, program), cluster.endpoint(0)], tmp_path).splitlines() == expected
