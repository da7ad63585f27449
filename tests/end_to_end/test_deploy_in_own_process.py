"""A rolling deploy whose plugins have processes of their own."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.end_to_end.processes import LOCAL, SERFCTL, all_see, run, until, until_is

pytestmark = [pytest.mark.daemon, pytest.mark.long]

LIST = "{% for each in services.web %}{{ each.member.name }} {% endfor %}"


def test_a_runner_that_crashes_stops_the_deploy_and_the_next_one_repairs(agents, tmp_path):
    template, listed, jobs, hold = (tmp_path / it for it in ("list.j2", "list", "jobs", "hold"))
    template.write_text(LIST)
    started = []
    for name in ("n1", "n2", "n3"):
        script = f"echo {name}: $(cat {listed}) >> {jobs}; while [ -e {hold} ]; do sleep 0.1; done"
        job = {
            "command": ["sh", "-c", script], "unsigned": True,
            "drain": "web", "drain_delay": "0s", "healthy_for": "0s",
        }  # fmt: skip
        plugins = {"runner": {"jobs": {"deploy": job}}}
        if name == "n3":
            plugins["template"] = {"template": str(template), "target": str(listed)}
        config = {
            "plugins": {key: {**table, "own_process": True} for key, table in plugins.items()},
            "state_dir": str(tmp_path / name),
            "services": {"web": {"port": 80}},
        }
        joins = [f"-join={each.bind}" for each in started[:1]]
        started.append(agents.start("serfd", name, LOCAL, *joins, config=config))
    all_see(started, n1="alive", n2="alive", n3="alive")
    until_is("the list", lambda: listed.exists() and listed.read_text().split(), ["n1", "n2", "n3"])

    def serfctl(command, *options):
        return run(str(SERFCTL), command, f"-rpc-addr={started[2].rpc_addr}", *options)

    with started[0].client() as client:
        runner = client.plugins()[0]["Pid"]
    assert runner, "0 would stand for this process group"
    hold.touch()
    with ThreadPoolExecutor() as pool:
        try:
            deploy = pool.submit(serfctl, "run", "deploy")
            until("the job runs", jobs.exists)
            os.kill(runner, signal.SIGKILL)
        finally:
            hold.unlink()
    assert "n2: not run, it failed on n1" in deploy.result().stdout
    status = serfctl("status", "-all").stdout
    assert "Maintenance:  web on n1, by a deploy" in status
    assert "running on n1" not in status
    assert serfctl("run", "deploy").returncode == 0
    assert jobs.read_text().splitlines() == ["n1: n2 n3", "n1: n2 n3", "n2: n1 n3", "n3: n1 n2"]
