"""Installs the client libraries below build/, and builds their drivers."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from tests import skips
from tests.support import installs
from tests.system.realclients import go_programs, node_packages

DRIVERS = Path(__file__).with_name("drivers")
JETCD_VERSIONS = ("0.7.7", "0.8.6")
WITHOUT_RESUMPTION = ("grpcio", "JSON")
"""These know nothing of etcd, so they leave the resumption of a watch to the application."""
COPY_JARS = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"


def commands() -> dict[str, list[str]]:
    """The command of each library's driver. Skips the test if a tool is missing."""
    plain = [sys.executable, str(DRIVERS / "plain.py")]
    return {
        "Go": [_go()],
        "grpcio": [*plain, "grpcio"],
        "npm etcd3": ["env", f"NODE_PATH={node_packages.installed()}", "node", str(DRIVERS / "driver.js")],
        **{f"jetcd {version}": _jetcd(version) for version in JETCD_VERSIONS},
        "JSON": [*plain, "json"],
    }


def _go() -> str:
    source = DRIVERS / "main.go"
    needs = source.read_text() + (go_programs.SOURCE / "go.mod").read_text()
    return str(installs.kept("go-driver", needs, lambda home: go_programs.build(source, home)) / "goclient")


def _jetcd(version: str) -> list[str]:
    java, javac, maven = map(skips.program, ("java", "javac", "mvn"))
    source, project = DRIVERS / "Driver.java", DRIVERS / "pom.xml"

    def install(home: Path) -> None:
        shutil.rmtree(home / "jars", ignore_errors=True)
        shutil.copy(project, home)
        copy = [maven, "--quiet", "--batch-mode", f"-Djetcd.version={version}", "-DoutputDirectory=jars", COPY_JARS]
        for command in copy, [javac, "-proc:none", "-cp", "jars/*", "-d", ".", source]:
            subprocess.run(command, cwd=home, check=True, timeout=installs.SECONDS)

    home = installs.kept(f"jetcd-{version}", source.read_text() + project.read_text(), install)
    return [java, "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{home}:{home}/jars/*", "Driver"]
