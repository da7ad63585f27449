"""A plugin uses `logging` as any program does, although the daemon has configured it."""

import re

import pytest

pytestmark = pytest.mark.daemon

PLUGIN = """
import logging, sys
from serfd.hooks import hookimpl

library = {"__name__": "library"}
exec("import logging\\ndef call(level, text): logging.getLogger('http').log(level, text)", library)

logging.info("hidden before basicConfig")
logging.basicConfig(level=logging.INFO, filename=f"{FOLDER}/basic.txt")
own = logging.FileHandler(f"{FOLDER}/own.txt")
own.setFormatter(logging.Formatter("%(process)d %(threadName)s %(funcName)s %(message)s"))
logging.root.addHandler(own)
logging.getLogger("quiet").setLevel(logging.ERROR)

@hookimpl
def start():
    logging.info("by the root")
    logging.LoggerAdapter(logging.getLogger("inventory")).info("by a name")
    logging.debug("hidden below the level")
    logging.getLogger("quiet").info("hidden by its logger")
    library["call"](logging.INFO, "hidden URL")
    library["call"](logging.WARNING, "by a library")
    logging.getLogger(__name__).warning("by the module")
"""


def test_basic_config_shows_the_plugins_messages_and_no_librarys(agents, tmp_path):
    (tmp_path / "talk.py").write_text(f"FOLDER = {str(tmp_path)!r}{PLUGIN}")
    plugins = {"talk": {}}
    config = {"log_level": "DEBUG", "plugin_dirs": [str(tmp_path)], "plugins": plugins}
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("by the module")
    assert re.findall(r"\[\w+\] \S+ (?:by|hidden) .*", agent.log()) == [
        "[INFO] root: by the root",
        "[INFO] inventory: by a name",
        "[WARN] http: by a library",
        "[WARN] plugins.talk: by the module",
    ]
    lines = (tmp_path / "own.txt").read_text().splitlines()
    assert [re.sub(r"^\d+ MainThread ", "", line) for line in lines] == [
        "start by the root",
        "start by a name",
        "call hidden URL",  # the plugin's own handler gets what it would in any program
        "call by a library",
        "start by the module",
    ]
    assert not (tmp_path / "basic.txt").exists()
    assert "talk.py:9: basicConfig ignores filename" in agent.log()


@pytest.mark.parametrize("level", ["'info'", "20.0"])
def test_a_level_that_logging_does_not_know_is_ignored_with_a_warning(agents, tmp_path, level):
    (tmp_path / "talk.py").write_text(
        f"import logging\nfrom serfd.hooks import hookimpl\nlogging.basicConfig(level={level})\n"
        "@hookimpl\ndef start(agent): agent.logger.info('has started')\n"
    )
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"talk": {}}}
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("has started")
    assert f"basicConfig ignores level={level}" in agent.log()


def test_warnings_and_the_errors_of_threads_are_in_the_plugins_log(agents, tmp_path):
    (tmp_path / "talk.py").write_text("""
import threading
from serfd.hooks import hookimpl
async def save(): pass
@hookimpl
def start():
    save()
    threading.Thread(target=lambda: 1 / 0, name="worker").start()
""")
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"talk": {}}}
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("plugins.talk: Exception in thread worker")
    assert re.search(r"plugins.talk: \S+talk.py:7: RuntimeWarning: coroutine 'save'", agent.log())


def test_print_in_a_plugins_own_process_does_not_raise_without_a_reader(agents, tmp_path):
    (tmp_path / "talk.py").write_text("""
import os, sys
from serfd.hooks import hookimpl

@hookimpl
def start(agent):
    print("with a reader")
    reader, writer = os.pipe()
    os.close(reader), os.dup2(writer, 1), os.dup2(writer, 2)
    print("lost"), print("lost", file=sys.stderr, flush=True)
    agent.logger.info("has gone on")
""")
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"talk": {"own_process": True}}}
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("has gone on")
    assert "with a reader" in agent.log()


def test_a_plugins_own_process_has_streams_that_behave_like_pythons(agents, tmp_path):
    (tmp_path / "talk.py").write_text("""
import io, sys
from serfd.hooks import hookimpl

@hookimpl
def start():
    modes = sys.stdout.mode, sys.stdout.buffer.mode
    sys.stdout = io.TextIOWrapper(sys.stdout.buffer, encoding="utf-8")
    print("streams:", sys.stdout.name, sys.stderr.name, *modes, flush=True)
""")
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"talk": {"own_process": True}}}
    agents.start("serfd", "n1", config=config).wait_for_log("streams: <stdout> <stderr> w wb")
