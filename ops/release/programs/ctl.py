"""The command `kvorumctl`."""

import sys

from kvorum.ctl.main import main

sys.exit(main())
