"""The first HTTP request imports nothing, because the loop that serves it also serves gRPC."""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import sys
from tests.gateway.harness import World
from tests.gateway.http.jsonclient import Client

world = World()
loaded = set(sys.modules)
Client(world, 1 << 32).get("/version")
Client(world, 2 << 32).get("/health")
Client(world, 3 << 32).post("/v3/kv/put", b'{"key":"YQ=="}')
for call in list(world.link.apply):
    world.applied(call, b"")
socket = Client(world, 4 << 32)
upgrade = b"Connection: Upgrade\\r\\nUpgrade: websocket\\r\\nSec-WebSocket-Version: 13\\r\\nSec-WebSocket-Key: a\\r\\n"
socket.send(b"GET /v3/watch HTTP/1.1\\r\\nHost: a\\r\\n" + upgrade + b"\\r\\n")
print(socket.got()[:12].decode(), sorted(sys.modules.keys() - loaded))
"""


def test_the_first_requests_import_nothing():
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], cwd=Path(__file__).parents[3], capture_output=True, text=True
    )
    assert (done.stdout, done.stderr) == ("HTTP/1.1 101 []\n", "")
