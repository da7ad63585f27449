"""nginx as a proxy before the plugin `http`, and other programs in the background."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.end_to_end.processes import LIMIT

NGINX = """
user www-data;
pid {folder}/nginx.pid;
error_log {folder}/nginx.log;
events {{}}
http {{
    access_log off;
    server {{
        listen 127.0.0.1:{port};
        location /serf/ {{ proxy_pass http://{target}/; }}
    }}
}}
"""


@contextmanager
def running(argv: Sequence[str], output: Path) -> Iterator[None]:
    """Run a program in the background."""
    with output.open("wb") as file:
        process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
    try:
        yield
    finally:
        process.terminate()
        process.wait(LIMIT)
        print(f"--- {argv[0]}\n{output.read_text()[-3000:]}")
