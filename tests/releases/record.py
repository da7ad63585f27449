"""Record a release: its surface, the examples of its manual, and the files that it stores.

    PYTHONPATH=CHECKOUT_OF_THE_RELEASE .venv/bin/python tests/releases/record.py

Only the release's own code runs. Record each release once, and never edit the result.
"""

import json
import re
import shutil
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from surface import ROOT, surface

import serfd
from serfd.hooks import hookimpl
from serfd.testing import SerfCluster

HERE = Path(__file__).absolute().parent / serfd.__version__
IS_FIRST = serfd.__version__ == "0.1.0"
KEYS = ["MDEyMzQ1Njc4OWFiY2RlZg==", "ZmVkY2JhOTg3NjU0MzIxMA=="]
RUNNER = """
[plugins.runner]
secret = "correct horse battery staple"
jobs.greet.command = ["echo", "hello"]
"""


def record_surface():
    lines = [
        f"{json.dumps(key)}: {json.dumps(sorted(facts))}"
        for key, facts in sorted(surface().items())
    ]
    (HERE / "surface.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


def record_examples():
    examples = []
    for page in (
        "README.md",
        "docs/tutorial.md",
        "docs/plugins.md",
        "docs/plugin-toolkit.md",
        "docs/testing-plugins.md",
    ):
        text = (ROOT / page).read_text() if (ROOT / page).exists() else ""
        for code in re.findall(r"^```python\n(.*?)^```", text, re.DOTALL | re.MULTILINE):
            if "def test_" in code or "from serfd.hooks import" in code:
                kind = "tests" if "def test_" in code else "plugins"
                examples.append(f"[[{kind}]]\npage = '{page}'\ncode = '''\n{code}'''\n")
    (HERE / "examples.toml").write_text("\n".join(examples))


class Listener:
    def __init__(self, agent):
        pass

    @hookimpl
    def user_event(self):
        pass

    member_join = member_update = member_failed = member_leave = user_event


def record_plugin_files(folder):
    (folder / "hosts").write_text("127.0.0.1 localhost\n")
    with SerfCluster(3, state_dir=str(folder / "state")) as cluster:
        cluster.update_tags("n2", role="web")
        cluster.load("hosts", target=folder / "hosts", domain="lan")
        cluster.run(5)
        if not IS_FIRST:
            cluster.load("health", checks={"app": {"ttl": "30s"}})
            cluster.update_tags("n1", health="maint")
        cluster.unload("hosts")
        cluster.load(Listener, durable=True)
        with cluster.hold():
            cluster.user_event("deploy", b"1.2\xff", source="n2")
            cluster.update_tags("n2", role="db")
            cluster.join("n4", tags={"city": "Köln"})
            cluster.fail("n3")
            cluster.leave("n4")
            cluster.fail("n1")


def program(name, *words):
    module = {"serfd": "daemon", "serfctl": "ctl"}[name] if IS_FIRST else "program"
    code = f"import sys; from serfd.{module} import main; sys.argv[0] = {name!r}; sys.exit(main())"
    return [sys.executable, "-c", code, *words]


def wait_for(condition):
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.5)


@contextmanager
def daemon(folder, name, settings):
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    rpc, config = folder.parent / f"{name}.sock", folder.parent / f"{name}.toml"
    config.write_text(f"node_name='{name}'\nbind='{address}'\nrpc_addr='unix:{rpc}'\n{settings}")

    def ctl(command, *words):
        line = program("serfctl", command, f"-rpc-addr=unix:{rpc}", *words)
        return subprocess.check_output(line, cwd=folder, text=True)

    with subprocess.Popen(program("serfd", "--config", config), cwd=folder) as process:
        try:
            wait_for(rpc.exists)
            ctl("members")
            yield address, ctl
        finally:
            process.terminate()


def record_node_files(folder):
    (folder / "keyring").write_text(json.dumps(KEYS[:1]))
    (folder.parent / "secret").write_text("correct horse battery staple")
    files = "snapshot_path='snapshot'\nkeyring_file='keyring'\ntags_file='tags'\nstate_dir='state'"
    key = f"encrypt_key='{KEYS[0]}'"
    with (
        daemon(folder, "two", key) as (two, _),
        daemon(folder, "one", files + ("" if IS_FIRST else RUNNER)) as (_, ctl),
    ):
        if not IS_FIRST:
            ctl("run", "-secret-file", "../secret", "greet")
        with daemon(folder, "three", key) as (three, _):
            ctl("join", two, three)
            ctl("tags", "-set", "role=web", "-set", 'note=<Köln> & "more"')
            ctl("event", "deploy")
            ctl("keys", "-install", KEYS[1])
            ctl("keys", "-use", KEYS[1])
        wait_for(lambda: "not-alive: three" in (folder / "snapshot").read_text())


if __name__ == "__main__":
    HERE.mkdir()
    record_surface()
    record_examples()
    with TemporaryDirectory() as temporary:
        stored = Path(temporary, "stored")
        stored.mkdir()
        record_plugin_files(stored)
        record_node_files(stored)
        shutil.copytree(stored, HERE / "stored")
