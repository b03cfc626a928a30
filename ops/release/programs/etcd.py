"""The command `etcd` of the image, which is `kvorum node`."""

import sys

from kvorum_server import main

sys.argv.insert(1, "node")
sys.exit(main())
