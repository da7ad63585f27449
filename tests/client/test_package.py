"""The client as its own distribution, serfd-client: what it contains, imports and documents."""

import ast
import os
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from serfd import client

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "client"
EXAMPLES = re.findall(
    r"^```python\n(.*?)^```$", (FOLDER / "README.md").read_text(), re.MULTILINE | re.DOTALL
)
LIMIT = 600.0
"""Seconds for one program. mypy needs a few of CPU, but its stage yields the CPU to the others."""


def python(*argv: str, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    """Run Python with the package as `serfd_client`, the name that it is published under."""
    env = {**os.environ, "PYTHONPATH": str(FOLDER), "MYPYPATH": str(FOLDER)}
    return subprocess.run(
        [sys.executable, *argv], capture_output=True, text=True, timeout=LIMIT, env=env, cwd=cwd,
    )  # fmt: skip


def test_the_package_has_the_same_code_under_both_names() -> None:
    # A link in the repository, copies in the source distribution.
    published = {path.name: path.read_bytes() for path in (FOLDER / "serfd_client").glob("*.py")}
    assert published == {
        path.name: path.read_bytes() for path in Path(client.__file__).parent.glob("*.py")
    }
    absolute = {
        path.name
        for path in (ROOT / "serfd" / "client").glob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if (isinstance(node, ast.ImportFrom) and (node.module or "").startswith("serfd"))
        or (isinstance(node, ast.Import) and node.names[0].name.startswith("serfd"))
    }
    assert absolute == set()


def test_each_exported_name_is_found_where_type_checkers_find_it() -> None:
    module = ast.parse(Path(client.__file__).read_text())
    typed = {
        alias.name: import_module(f"serfd.client.{node.module}")
        for node in ast.walk(module)
        if isinstance(node, ast.ImportFrom) and node.level and node.module
        for alias in node.names
    }
    assert sorted(typed) == sorted(client.__all__)
    for name, home in typed.items():
        assert getattr(client, name) is getattr(home, name)
    with pytest.raises(AttributeError, match="has no attribute 'nosuch'"):
        _ = client.nosuch


def test_the_blocking_client_imports_no_event_loop_and_no_tls() -> None:
    done = python("-c", "import sys, serfd_client; serfd_client.connect; print(*sys.modules)")
    assert "serfd_client.blocking" in done.stdout.split()
    assert not {"asyncio", "twisted", "ssl"} & set(done.stdout.split())


@pytest.mark.slow
def test_the_examples_pass_a_strict_type_checker(tmp_path: Path) -> None:
    for number, example in enumerate(EXAMPLES):
        (tmp_path / f"example{number}.py").write_text(example)
    done = python("-m", "mypy", "--strict", ".", cwd=tmp_path)
    assert done.stdout.startswith("Success: "), done.stdout


@pytest.mark.slow
@pytest.mark.daemon
def test_the_examples_work(agents, tmp_path: Path) -> None:
    agent = agents.start("serfd", "web1", "-tag=role=web")
    outputs = []
    for example in EXAMPLES:
        code = example.replace("127.0.0.1:7373", agent.rpc_addr).replace("10.0.0.7", "127.0.0.1:1")
        assert agent.rpc_addr in code
        file = tmp_path / "example.py"
        file.write_text(code)
        with subprocess.Popen(
            [sys.executable, "-W", "error", str(file)],
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            env={**os.environ, "PYTHONPATH": str(FOLDER)},
        ) as running:  # fmt: skip
            while running.poll() is None:
                # One of the examples waits for this event.
                with agent.client() as other:
                    other.event("deploy", b"v1.2", coalesce=False)
            assert running.stdout is not None
            outputs.append(running.stdout.read())
            assert running.returncode == 0, outputs[-1]
    first, stream, view, twisted, errors = outputs
    assert first == "web1 127.0.0.1 {'role': 'web'}\n"
    assert stream == "deploying v1.2\n"
    assert view == "ready: 127.0.0.1\n"
    assert twisted.startswith("[Member(address='127.0.0.1', name='web1'")
    assert errors.startswith("nobody answered: 1 error occurred:")
