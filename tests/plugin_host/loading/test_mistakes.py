"""An error of a plugin's code names the plugin's own line, and a fix only if it would help."""

import logging
import socket
import sys

import pytest

from serfd.plugin_host.loading.drop_ins import DropInRefusal
from serfd.testing.virtual_child import as_built

pytestmark = pytest.mark.usefixtures("both_modes")

DEEP = "import json; json.loads('{')"


@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        ("agent.log.info('x')", "; use agent.logger"),
        ("agent.config['url']", "`settings`, and the plugin a `class Settings(Struct)`"),
        ("agent.set_tags({})", "; use agent.update_tags"),
        ("agent.data_dir", "; use agent.state_dir"),
        ("agent.membres()", "; did you mean 'members'?"),
        ("list(agent.members)", "; call the method, with ()"),
        ("import asyncio; asyncio.get_event_loop()", "hooks that are defined with async def"),
        ("members.name", "so write `for member in members:`"),
        ("members[0].hostname", "; did you mean 'name'?"),
        ("members[0]['name']", "; write member.name or member.tags[KEY]"),
        ("settings.url", "; give the function the argument `settings`"),
        ("Status.ALIVE", "; write `from serfd.hooks import Status`"),
        ("import no_such_library", " PACKAGE"),
        ("raise OSError(30, 'Read-only file system')", "(docs/operate/permissions.md)"),
        ("agent.zzz", "has no attribute 'zzz'"),
        ("''.log", "has no attribute 'log'"),
        # Like a lazy proxy without its target, this object makes isinstance() raise.
        ("type('Proxy', (), {'__class__': property(lambda _: 1 / 0)})().log", "attribute 'log'"),
        ("raise type('Odd', (OSError,), {'__str__': lambda _: 404})()", "Odd: str() has failed"),
        ("raise ModuleNotFoundError('no driver', name=5)", "no driver"),
        ("raise SyntaxError('bad input', (b'feed.xml', 1, 1, ''))", "bad input (line 1)"),
    ],
)
def test_a_common_mistake_in_a_hook_gets_its_fix(
    serf_cluster, plugins, monkeypatch, statement, advice
):
    # pytest's handlers would fail where Python cannot format an odd error; serfd's do not.
    monkeypatch.setattr(logging.Formatter, "formatException", lambda *_: "")
    path = plugins.write_module("a", f"@hookimpl\ndef member_join(agent, members): {statement}")
    cluster = serf_cluster(1)
    with cluster.errors_allowed():
        cluster.load(path)
        cluster.join("n2")
    assert cluster.stats().last_error.endswith(advice)


@pytest.mark.parametrize(
    ("statement", "ending"),
    [
        ("import yamll", "in the library's documentation, and run: INSTALL PACKAGE"),
        ("import sockets", "; did you mean 'socket'?"),
        ("import jsno", "; did you mean 'json'?"),
        ("import Queue", "; did you mean 'queue'?"),
        ("import urllib2", "; did you mean 'urllib.request'?"),
        ("import hypothesi", "; did you mean 'hypothesis'?"),
        ("from serf.hooks import Member", "as in `from serfd.hooks import hookimpl`"),
        ("import beside", "and write `from . import beside`"),
        ("from . import beside", "and write `from . import NAME`"),
        ("import json.nothing", "No module named 'json.nothing'"),
        ("import pickle; pickle.loads(b'cserfd_plugin_a_0\\nX\\n.')", "'serfd_plugin_a_0'"),
    ],
)
def test_installing_is_advised_only_for_a_missing_library(plugins, monkeypatch, statement, ending):
    monkeypatch.setattr("serfd.plugin_host.loading.mistakes.install_command", "INSTALL {}".format)
    plugins.write_module("beside", "")
    plugins.write_module("a", statement)
    assert plugins.error("a").endswith(ending)


@pytest.mark.parametrize(
    ("module", "package"),
    [
        ("telegram", "python-telegram-bot"),
        ("ldap", "python-ldap"),
        ("requests", "requests"),
        ("prometheus_client", "prometheus-client"),
        ("google", "PACKAGE"),  # many packages share this module
        ("our_inventory", "PACKAGE"),
    ],
)
def test_a_package_is_named_only_if_it_is_known(plugins, monkeypatch, module, package):
    monkeypatch.setattr("serfd.plugin_host.loading.mistakes.install_command", "INSTALL {}".format)
    monkeypatch.setitem(sys.modules, module, None)  # the import fails even if it is installed
    plugins.write_module("a", f"import {module}")
    assert plugins.error("a").endswith(f": INSTALL {package}")


@pytest.mark.parametrize("is_folder", [False, True])
@pytest.mark.parametrize("statement", ["open({})", "Path({}).read_text()", "open(b{})"])
def test_a_file_beside_a_plugin_is_found_as_advised(
    plugins, tmp_path, monkeypatch, statement, is_folder
):
    monkeypatch.chdir(tmp_path)
    name, folder = ("__init__", plugins.own / "a") if is_folder else ("a", plugins.own)
    folder.mkdir(exist_ok=True)
    head = "from pathlib import Path\n@hookimpl\ndef start(): ...\n"
    plugins.write_module(name, head + statement.format("'rooms.txt'"), to=folder)
    (folder / "rooms.txt").write_text("lobby")
    error, _, advised = plugins.error("a").rpartition("; write ")
    assert error.endswith(f"relative to the working directory, {tmp_path}")
    plugins.write_module(name, f"{head}ROOMS = ({advised}).read_text()", to=folder)
    assert as_built(plugins.load("a")[0]).module.ROOMS == "lobby"


def test_that_advice_is_given_in_a_deleted_working_directory_too(plugins, tmp_path, monkeypatch):
    gone = tmp_path / "gone"
    gone.mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()
    plugins.write_module("a", "@hookimpl\ndef start(): ...\nopen('rooms.txt')")
    (plugins.own / "rooms.txt").write_text("lobby")
    assert "the working directory, which has been deleted; write Path" in plugins.error("a")


@pytest.mark.parametrize(
    "statement", ["open('nowhere.txt')", "open('')", "import os; os.rename('rooms.txt', 'no/dir')"]
)
def test_no_path_is_advised_that_would_not_help(plugins, tmp_path, monkeypatch, statement):
    monkeypatch.chdir(tmp_path)
    path = plugins.write_module("a", statement)
    for folder in (tmp_path, path.parent):
        (folder / "rooms.txt").touch()
    error = plugins.error("a")
    assert "FileNotFoundError" in error
    assert "__file__" not in error


def test_an_entry_point_whose_module_is_missing_gets_nothing_to_install(plugins, install, tmp_path):
    install("a", "ep_a", "")
    (tmp_path / "site/ep_a.py").unlink()
    assert plugins.error("a").endswith("No module named 'ep_a'")


@pytest.mark.parametrize(
    "source",
    [
        DEEP,
        "import ast; ast.literal_eval('1 +')",
        f"class Plugin:\n  def __init__(self): {DEEP}",
        "class Plugin:\n  class Settings(Struct):\n    def __post_init__(self): "
        "import os; os.makedirs('/dev/null/x')",
    ],
)
@pytest.mark.parametrize("is_installed", [False, True])
def test_an_error_below_a_library_names_the_plugins_line(
    plugins, install, tmp_path, source, is_installed
):
    path = plugins.write_module("a", source)
    lines = path.read_text()
    if is_installed:
        install("a", "ep_a", lines)
        path.unlink()
        path = tmp_path / "site/ep_a.py"
    assert f": {path}:{len(lines.splitlines())}: " in plugins.error("a")


def test_a_library_in_the_plugins_folder_is_not_its_own_code(plugins):
    (library := plugins.own / "a/venv/site-packages/library.py").parent.mkdir(parents=True)
    library.write_text("1 / 0")
    source = f"import runpy; runpy.run_path({str(library)!r})"
    path = plugins.write_module("__init__", source, to=plugins.own / "a")
    assert f"{path}:5: ZeroDivisionError" in plugins.error("a")


def test_a_syntax_error_names_its_place_once_and_a_drop_in_its_name(plugins):
    path = plugins.write_module("a", "def")
    assert DropInRefusal("a", plugins.error("a")).fault == f"{path}:5: SyntaxError: invalid syntax"


@pytest.mark.parametrize(
    "source",
    [
        "{}",
        "class Plugin:\n  def __init__(self): {}",
        "class Plugin:\n  class Settings(Struct):\n    def __post_init__(self): {}",
    ],
)
def test_an_error_without_a_message_names_the_plugins_line(plugins, source):
    statement = "raise type('Odd', (OSError,), {'__str__': lambda _: 404})()"
    path = plugins.write_module("a", source.format(statement))
    line = len(path.read_text().splitlines())
    assert plugins.error("a").endswith(f"{path}:{line}: Odd: str() has failed")


@pytest.mark.parametrize(
    "source",
    [
        "socket.create_server({})",
        "try: socket.create_server({})\nexcept OSError: raise RuntimeError('cannot listen')",
    ],
)
def test_a_port_that_is_in_use_at_import_leads_to_the_hook_start(plugins, source):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        plugins.write_module("a", "import socket\n" + source.format(taken.getsockname()))
        assert "; open ports in the hook `start`" in plugins.error("a")


def test_the_traceback_of_a_plugins_file_causes_no_warning(serf_cluster, plugins, recwarn):
    path = plugins.write_module("a", "@hookimpl\ndef member_join(): 1 / 0")
    cluster = serf_cluster(1)
    with cluster.errors_allowed():
        cluster.load(path)
        cluster.join("n2")
    assert "ZeroDivisionError" in cluster.stats().last_error
    assert [each for each in recwarn if each.category is DeprecationWarning] == []
