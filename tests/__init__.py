"""The tests. They are a package, so that tests can import tests.checkers and tests.simulation."""

from tests import shell_settings

shell_settings.remove()
