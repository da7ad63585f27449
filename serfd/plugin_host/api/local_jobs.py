"""Finds the job that a plugin names in `agent.run_job`."""

from collections.abc import Mapping
from typing import Any

from serfd.agent.view.selection import Selection
from serfd.base.text import shown, some_names
from serfd.events import Member
from serfd.system.handlers import written
from serfd.system.handlers.table import Table


def find_job(runners: Mapping[str, Mapping[str, Any]], name: str, me: Member) -> written.WrittenJob:
    """Return a job from the tables of the plugin `runner`, if it is for this member.

    Raises ValueError.
    """
    top = Table({"plugins": runners})
    names: list[str] = []
    for runner in runners:
        jobs = dict(written.job_tables(top, runner))
        names += jobs
        table = jobs.get(name)
        if table is None:
            continue
        if table.text("drain"):
            raise ValueError(f"the job {name!r} has `drain`, so only `serfctl run` deploys it")
        if not Selection(tags=table.texts_by_name("tags"))(me):
            raise ValueError(f"the `tags` of the job {name!r} do not match this member")
        return written.job_of(runner, name, table)
    others = f"; it has {some_names(names)}" if names else ""
    raise ValueError(f"this host has no job {shown(name)} in [plugins.runner.jobs]{others}")
