"""What reaches a plugin's log without going through `agent.logger`."""

import logging
import textwrap

import pytest

pytestmark = pytest.mark.usefixtures("both_modes")


@pytest.fixture
def run(serf_cluster, tmp_path):
    """Return a function that runs statements in a plugin's `start`, and returns the log."""

    def run(statements):
        (tmp_path / "notes.py").write_text(
            "import logging\nfrom serfd.hooks import hookimpl\n"
            "log = logging.getLogger(__name__)\nlog.info('imported')\n"
            "async def save(): pass\n"
            f"@hookimpl\nasync def start(agent):\n{textwrap.indent(statements, '    ')}\n"
        )
        cluster = serf_cluster(1)
        cluster.load(tmp_path / "notes.py")
        cluster.run(10)
        return cluster

    return run


def test_a_modules_own_logger_logs_once_as_the_plugin_at_every_level(run):
    lines = run("log.debug('small')\nlog.getChild('db').error('big')").log.splitlines()
    assert [line for line in lines if "serfd.plugins" in line] == [
        "INFO serfd.plugins.notes: imported",
        "DEBUG serfd.plugins.notes: small",
        "ERROR serfd.plugins.notes: big",
    ]


def test_the_logger_of_a_file_goes_with_the_file(run):
    cluster = run("pass")
    name = cluster.plugin().__name__
    assert name in logging.root.manager.loggerDict
    cluster.close()
    assert name not in logging.root.manager.loggerDict


def test_every_logger_has_a_parent_for_code_that_lists_them(run):
    run("pass")
    known = logging.root.manager.loggerDict.values()
    assert all(each.parent for each in known if isinstance(each, logging.Logger))


def test_a_sleep_that_is_never_awaited_is_logged_once(run):
    assert run("agent.sleep(1)\nagent.sleep(2)").log.count("agent.sleep() was never awaited") == 1


def test_what_is_awaited_in_any_way_is_not_logged(run):
    # The sleeps are on virtual time. They let a command end before the plugin awaits it.
    cluster = run(
        "early = agent.sleep(1)\nagent.sleep(1).addCallback(str)\nawait agent.sleep(2)\n"
        "await early\nagent.update_tags({'a': 'b'})\n"
        "try: await agent.update_tags({'long': 'x' * 600})\nexcept Exception: pass\n"
        "late = agent.update_tags({'long': 'x' * 600})\nawait agent.sleep(1)\n"
        "try: await late\nexcept Exception: pass"
    )
    assert " awaited" not in cluster.log


INI = (
    "[loggers]\\nkeys=root\\n[handlers]\\nkeys=\\n[formatters]\\nkeys=\\n[logger_root]\\nhandlers="
)


@pytest.mark.parametrize(
    "call", ["dictConfig({'version': 1})", f"fileConfig(__import__('io').StringIO('{INI}'))"]
)
def test_logging_config_disables_only_the_loggers_of_libraries(run, monkeypatch, call):
    library = logging.getLogger("some_library")
    for logger in logging.root.manager.loggerDict.values():
        monkeypatch.setattr(logger, "disabled", False, raising=False)  # to undo the call
    monkeypatch.setattr(logging.root, "handlers", [])
    monkeypatch.setattr(logging, "_handlerList", [])
    cluster = run(
        f"from logging import config\nconfig.{call}\nlate = logging.getLogger('serfd.late')\n"
        f"config.{call}\nlog.info('by the module')\nagent.logger.info('by the agent')"
    )
    assert "by the module" in cluster.log
    assert "by the agent" in cluster.log
    assert not any(logging.getLogger(f"serfd{name}").disabled for name in ("", ".agent", ".late"))
    assert library.disabled
