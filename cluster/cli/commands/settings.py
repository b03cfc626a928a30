"""The settings of a node as flags, for the commands that take them."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from cluster.config import empty_values
from cluster.config.settings import Setting
from cluster.config.values import Warn
from cluster.runtime import log

Gather = Callable[[Mapping[str, str], Mapping[str, str], Warn], dict[str, str]]
"""A function that returns the settings for given flags and environment, like cluster.config.sources.gather."""


def add_settings(parser: argparse._ActionsContainer, settings: Iterable[Setting], *, are_gathered: bool = True) -> None:
    """Add a flag for each setting. With `are_gathered`, `gathered_settings` decides which of them may be empty."""
    for setting in settings:
        default = f" (default: {setting.default})" if setting.default else ""
        options: dict[str, Any] = {"nargs": "?", "const": "true"} if setting.boolean else {}
        if are_gathered:
            options["type"] = str
        parser.add_argument(
            f"--{setting.name}",
            dest=f"set:{setting.name}",
            metavar=setting.metavar,
            help=setting.help + default,
            **options,
        )


def given_settings(arguments: dict[str, object]) -> dict[str, str]:
    return {name[4:]: str(text) for name, text in arguments.items() if name.startswith("set:") and text is not None}


def gathered_settings(arguments: dict[str, Any], note: Warn = log.warn) -> dict[str, str]:
    """A node's settings by name, merged from the parsed flags, the environment and the configuration file.

    `note` receives the warnings. Raises ConfigError.
    """
    flags = given_settings(arguments)
    if arguments["config_file"]:
        flags["config-file"] = str(arguments["config_file"])
    source: Gather = arguments["gather"]
    values = source(flags, os.environ, note)
    if label := empty_values.of_new_member(flags, os.environ, values):
        from cluster.datadir import places

        if places.existing(values.get("data-dir", ""), values.get("name", "default")) is None:
            raise empty_values.error(label)
    return values
