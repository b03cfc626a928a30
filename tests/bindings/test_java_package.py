"""The Java client as a user gets it: its jar, its examples, and the programs of docs/develop/java.md."""

from __future__ import annotations

import os
import re
import shutil
import zipfile
from pathlib import Path

import pytest

import kvorum
from tests.bindings.programs import JAVA, QUICK_JVM, ROOT, require, run
from tests.system.harness.cluster import Cluster

PAGE = (ROOT / "docs/develop/java.md").read_text()
JAR = JAVA / "target" / "kvorum.jar"
LIBRARIES = JAVA / "target" / "lib"

OUTPUTS = {
    "Worker": r"written: true\nready\n",
    "Stock": r"stock/apples\nstock/pears\n",
    "PutAndGet": r"changed: true\nhello again\n",
    "LockAndFollow": r"holding the lock with token \d+\nsaw example/jobs/0\nsaw example/jobs/1\n",
}

PROJECT = """<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId><artifactId>example</artifactId><version>1</version>
  <properties><maven.compiler.release>25</maven.compiler.release></properties>
  <dependencies>{dependency}</dependencies>
</project>"""

SETTINGS = """<settings><profiles><profile>
  <id>cache</id><activation><activeByDefault>true</activeByDefault></activation>
  <repositories><repository><id>cache</id><url>{url}</url></repository></repositories>
  <pluginRepositories><pluginRepository><id>cache</id><url>{url}</url></pluginRepository></pluginRepositories>
</profile></profiles></settings>"""


def write_programs(folder: Path) -> list[str]:
    """Write the manual's programs and the examples into the folder, and return their paths."""
    shutil.copytree(JAVA / "examples", folder)
    for program in re.findall(r"```java\n(.*?)```", PAGE, re.DOTALL):
        (name,) = re.findall(r"public class (\w+)", program)
        (folder / f"{name}.java").write_text(program)
    assert {path.stem for path in folder.iterdir()} == set(OUTPUTS)
    return [str(path) for path in folder.iterdir()]


def run_programs(classpath: list[Path], folder: Path, names: list[str]) -> None:
    """Run each program once. They expect no other keys, so they get a cluster of their own."""
    java = ["java", *QUICK_JVM, "-cp", os.pathsep.join(map(str, classpath))]
    with Cluster(folder, nodes=1, shared=True) as cluster:
        for name in names:
            output = run([*java, name, cluster.endpoint(0), "2"], folder)
            assert re.fullmatch(OUTPUTS[name], output), f"{name} printed:\n{output}"


def compile_and_run(folder: Path, protobuf: Path, names: list[str]) -> None:
    jars = [JAR, protobuf, *(jar for name in ("jeromq", "jnacl") for jar in LIBRARIES.glob(f"{name}-*.jar"))]
    javac = ["javac", *(f"-J{flag}" for flag in QUICK_JVM), "-cp", os.pathsep.join(map(str, jars)), "-d", "classes"]
    run([*javac, *write_programs(folder / "sources")], folder)
    run_programs([folder / "classes", *jars], folder, names)


def test_the_artifact_has_the_version_of_the_release() -> None:
    coordinates = rf"<artifactId>kvorum</artifactId>\s*<version>{re.escape(kvorum.__version__)}</version>"
    assert re.search(coordinates, (JAVA / "pom.xml").read_text())
    assert re.search(coordinates, PAGE)


def test_the_jar_has_the_license() -> None:
    require("java")
    with zipfile.ZipFile(JAR) as jar:
        assert jar.read("META-INF/LICENSE") == (ROOT / "LICENSE").read_bytes()


def test_the_build_has_jars_of_the_sources_and_the_javadoc() -> None:
    require("java")
    with zipfile.ZipFile(JAR.with_name("kvorum-sources.jar")) as jar:
        assert {"io/kvorum/Client.java", "io/kvorum/proto/KeyValue.java"} <= set(jar.namelist())
    with zipfile.ZipFile(JAR.with_name("kvorum-javadoc.jar")) as jar:
        assert b"A client of a kvorum cluster." in jar.read("io/kvorum/Client.html")


@pytest.mark.soak(except_for=["one"])
@pytest.mark.parametrize("names", [["LockAndFollow"], list(OUTPUTS)], ids=["one", "all"])
def test_the_programs_run_with_the_jar(tmp_path: Path, names: list[str]) -> None:
    """All of them are compiled in either case."""
    require("java")
    (protobuf,) = LIBRARIES.glob("protobuf-java-*.jar")
    compile_and_run(tmp_path, protobuf, names)


@pytest.mark.soak
@pytest.mark.parametrize("version", ["3.25.0", "4.27.4", "4.37.1"])
def test_the_programs_run_beside_other_versions_of_protobuf(tmp_path: Path, version: str) -> None:
    """C20: the first 3.25, the first 4 that loads code generated for 3, and a recent one."""
    require("java")
    copy = ["org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy", f"-DoutputDirectory={tmp_path}"]
    artifact = f"-Dartifact=com.google.protobuf:protobuf-java:{version}"
    run(["mvn", "-B", "-q", *copy, artifact], tmp_path, seconds=600, MAVEN_OPTS=" ".join(QUICK_JVM))
    compile_and_run(tmp_path, tmp_path / f"protobuf-java-{version}.jar", list(OUTPUTS))


@pytest.mark.soak
def test_the_artifact_installs_into_an_empty_maven_project(tmp_path: Path) -> None:
    """The test has its own local repository. It reads the user's as a cache, and adds nothing to it."""
    require("java")
    (dependency,) = re.findall(r"```xml\n(.*?)```", PAGE, re.DOTALL)
    (tmp_path / "pom.xml").write_text(PROJECT.format(dependency=dependency))
    (tmp_path / "settings.xml").write_text(SETTINGS.format(url=(Path.home() / ".m2" / "repository").as_uri()))
    write_programs(tmp_path / "src" / "main" / "java")
    installing = tmp_path / "installing"
    installing.mkdir()

    def maven(folder: Path, *arguments: str) -> None:
        options = ["-B", "-q", "-gs", str(tmp_path / "settings.xml"), f"-Dmaven.repo.local={tmp_path / 'repository'}"]
        run(["mvn", *options, *arguments], folder, seconds=600, MAVEN_OPTS=" ".join(QUICK_JVM))

    plugins = "org.apache.maven.plugins:maven"
    maven(installing, f"{plugins}-install-plugin:3.2.0:install-file", f"-Dfile={JAR}", f"-DpomFile={JAVA / 'pom.xml'}")
    maven(
        tmp_path, f"{plugins}-compiler-plugin:3.16.0:compile", f"{plugins}-dependency-plugin:3.11.0:copy-dependencies"
    )
    run_programs([tmp_path / "target" / "classes", tmp_path / "target" / "dependency" / "*"], tmp_path, list(OUTPUTS))
