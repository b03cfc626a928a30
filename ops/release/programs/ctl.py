"""The command `kvorumctl`."""

import sys

from kvorum.ctl.launcher import launch

sys.exit(launch())
