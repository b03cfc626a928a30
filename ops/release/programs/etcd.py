"""The command `etcd` of the image, which is `kvorum node`."""

import sys

from kvorum_server import main, working_directory

working_directory.enter()
sys.exit(main("cluster.cli.image", "etcd"))
