"""The image's command at the path of Bitnami's healthcheck.sh."""

import sys

from kvorum_server import main

sys.exit(main("cluster.cli.healthcheck"))
