"""The examples in docs/guides/embedding.md, run as written, but on loopback and beside a daemon."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.error import URLError
from urllib.request import urlopen

import pytest

from tests.end_to_end.processes import (
    BIN,
    LIMIT,
    LOCAL,
    AgentProcess,
    Agents,
    all_see,
    free_port,
    until,
    until_is,
)

pytestmark = [pytest.mark.daemon, pytest.mark.long]

DOCS = Path(__file__).parents[2] / "docs"
BLOCKS = re.findall(
    r"^```python\n(.*?)^```$", (DOCS / "guides/embedding.md").read_text(), re.M | re.S
)
KEY = "AAECAwQFBgcICQoLDA0ODw=="


@pytest.fixture
def daemon(agents: Agents, monkeypatch: pytest.MonkeyPatch) -> AgentProcess:
    monkeypatch.setenv("CLUSTER_KEY", KEY)
    return agents.start("serfd", "d1", LOCAL, f"-encrypt={KEY}")


def write(block: str, file: Path, daemon: AgentProcess) -> None:
    """Write an example that listens on a free port, and joins the daemon instead of 10.0.0.1."""
    for there, here in {"10.0.0.1:7946": daemon.bind, "0.0.0.0:7947": "127.0.0.1:0"}.items():
        assert block.count(there) == 1
        block = block.replace(there, here)
    file.write_text(block)


@contextmanager
def running(*argv: str, cwd: Path, **env: str) -> Iterator[subprocess.Popen[bytes]]:
    process = subprocess.Popen([sys.executable, *argv], cwd=cwd, env={**os.environ, **env})
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def test_the_page_shows_the_file_that_is_type_checked() -> None:
    assert BLOCKS[1:] == [(DOCS / "examples/fastapi_app.py").read_text()]


def test_the_first_example_answers_a_query(daemon: AgentProcess, tmp_path: Path) -> None:
    write(BLOCKS[0], tmp_path / "app.py", daemon)
    with running("app.py", cwd=tmp_path) as app:
        all_see([daemon], app1="alive")

        def answers() -> list[tuple[str, bytes]]:
            with daemon.client() as client:
                all_records = client.query("load", timeout=1.0)
                return [(r["From"], r["Payload"]) for r in all_records if r["Type"] == "response"]

        # The first query may come before the application reads events.
        assert until("the application answers", answers) == [("app1", b"0.5")]
        app.send_signal(signal.SIGINT)
        all_see([daemon], app1="left")


def test_the_web_application_is_a_member_while_it_serves(
    daemon: AgentProcess, tmp_path: Path
) -> None:
    port = free_port()
    write((DOCS / "examples/fastapi_app.py").read_text(), tmp_path / "web.py", daemon)
    options = ("web:app", f"--port={port}", "--loop=uvloop")
    with running("-m", "uvicorn", *options, cwd=tmp_path) as app:
        all_see([daemon], app1="alive")

        def members() -> object:
            with suppress(URLError), urlopen(f"http://127.0.0.1:{port}/members") as reply:
                return json.load(reply)
            return None

        # Uvicorn listens only after the lifespan has started, and the join ends in the background.
        until_is("the list of members", members, {"app1": "alive", "d1": "alive"})
        app.terminate()
        all_see([daemon], app1="left")
        assert app.wait(LIMIT) == -signal.SIGTERM


def test_the_command_of_django_clears_the_cache(daemon: AgentProcess, tmp_path: Path) -> None:
    folder = tmp_path / "shop/management/commands"
    folder.mkdir(parents=True)
    write((DOCS / "examples/django_command.py").read_text(), folder / "follow.py", daemon)
    cached = tmp_path / "cache"
    (tmp_path / "settings.py").write_text(
        f"""INSTALLED_APPS = ["shop"]
CACHES = {{"default": {{
    "BACKEND": "django.core.cache.backends.filebased.FileBasedCache", "LOCATION": "{cached}",
}}}}"""
    )
    env = {"DJANGO_SETTINGS_MODULE": "settings", "PYTHONPATH": str(tmp_path)}
    code = "import django; django.setup(); from django.core.cache import cache; cache.set('a', 1)"
    subprocess.run([sys.executable, "-c", code], env={**os.environ, **env}, check=True)
    assert list(cached.iterdir())
    name = f"{socket.gethostname()}-cache"
    with running("-m", "django", "follow", cwd=tmp_path, **env) as command:
        all_see([daemon], **{name: "alive"})
        with daemon.client() as client:
            client.event("clear-cache", coalesce=False)
        until("the cache is empty", lambda: not list(cached.iterdir()))
        command.send_signal(signal.SIGINT)
        all_see([daemon], **{name: "left"})


def test_the_service_of_twisted_leaves_when_it_stops(daemon: AgentProcess, tmp_path: Path) -> None:
    write((DOCS / "examples/twisted_service.py").read_text(), tmp_path / "app.py", daemon)
    with running(str(BIN / "twistd"), "--nodaemon", "--python", "app.py", cwd=tmp_path) as app:
        all_see([daemon], app1="alive")
        app.terminate()
        all_see([daemon], app1="left")
        assert app.wait(LIMIT) == -signal.SIGTERM
