"""Refuses a table with a key that the daemon would refuse, such as `timout` or `enabled`.

Root may rely on such a key to limit or stop a program. The launcher loads no plugin, so it has its
own lists, which tests/system/run_as/test_files.py compares with the plugins' settings.
"""

from serfd.base.text import shown
from serfd.system.handlers import written
from serfd.system.handlers.table import Table
from serfd.system.run_as.refusal import Refusal

OPTIONS = """
    plugin durable hook_timeout own_process memory_limit event_retries resync_members once
"""
_OF_FILES = """
    target tags service exclude statuses wait wait_max check check_timeout reload reload_timeout
    run_as verify allow_empty in_place mode
"""
OF_JOBS = """
    command unit arguments run_as unsigned tags every cron timezone once catch_up quorum
    witnesses alone_after at_once stop_on_failure timeout drain everywhere healthy_min
    healthy_for healthy_timeout stable_for drain_delay drain_timeout version converge
    converge_retry
"""
OF_PLUGINS = {
    "script": "handlers concurrency timeout queue handlers_dir wait run_as",
    "runner": "secret jobs",
    "template": f"{_OF_FILES} template",
    "hosts": f"{_OF_FILES} domain",
    "prometheus_sd": f"{_OF_FILES} port port_tag",
}


def check_keys(top: Table, name: str, plugin: str) -> None:
    """Check the table [plugins.NAME], and any jobs in it. Raises ConfigError."""
    if plugin in OF_PLUGINS:
        _check(top.table("plugins").table(name), f"{OPTIONS} {OF_PLUGINS[plugin]}")
    if plugin == written.RUNNER:
        for _, job in written.job_tables(top, name):
            _check(job, OF_JOBS)


def _check(table: Table, known: str) -> None:
    if unknown := table.values.keys() - known.split():
        place = table.place.rstrip(".")
        raise Refusal(f"[{place}] has the unknown key {shown(min(unknown))}; correct or remove it")
