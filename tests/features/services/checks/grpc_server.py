"""gRPC's own server, in a process of its own: its threads would disturb later tests that fork."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

LONG_NAME = "shop." + "ü" * 200
STATUSES = {LONG_NAME: "SERVING", "a.B": "NOT_SERVING", "a.C": "UNKNOWN"}


@contextmanager
def real_server(*certificate):
    """Yield the addresses of a server and of one without a health service.

    With the files of a certificate and its key, the first has TLS.
    """
    command = [sys.executable, __file__, *map(str, certificate)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield [f"127.0.0.1:{int(port)}" for port in process.stdout.readline().split()]


def serve(files):
    import grpc
    from grpc_health.v1.health import HealthServicer
    from grpc_health.v1.health_pb2_grpc import add_HealthServicer_to_server

    servicer = HealthServicer()
    for service, status in STATUSES.items():
        servicer.set(service, status)
    server, bare = (grpc.server(ThreadPoolExecutor(1)) for _ in range(2))
    add_HealthServicer_to_server(servicer, server)
    if files:
        chain, key = (Path(each).read_bytes() for each in files)
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, chain)]))
    else:
        port = server.add_insecure_port("127.0.0.1:0")
    bare_port = bare.add_insecure_port("127.0.0.1:0")
    server.start()
    bare.start()
    print(port, bare_port, flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    serve(sys.argv[1:])
