"""The command `etcd` of the image, which is `kvorum node` in the working directory of etcd's image."""

import os
import sys

from kvorum_server import main

if os.getcwd() == "/var/lib/kvorum":  # cluster/startup/places.py still finds and keeps the data there
    os.chdir("/")
sys.exit(main("cluster.cli.image", "etcd"))
