"""The command `kvorum`."""

import sys

from kvorum_server import main

sys.exit(main())
