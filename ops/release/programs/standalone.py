"""The default command of the image, and Bitnami's run.sh: a node whose client ports can be published."""

import sys

from kvorum_server import main

sys.exit(main("cluster.cli.image", "standalone"))
