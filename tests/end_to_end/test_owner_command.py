"""`serfctl owner` and `serfctl status`, with real daemons: a pair and its witness."""

import json
import re

import pytest

from serfd import client
from tests.end_to_end.processes import LOCAL, SERFCTL, run, until, until_is

pytestmark = [pytest.mark.daemon, pytest.mark.long]


def config(name, **settings):
    """The programs fail while there is a file such as `n1-lost-fails`."""
    backup = {
        "gained": f"test ! -e {name}-gained-fails && echo +{name} >> story",
        "lost": f"test ! -e {name}-lost-fails && echo -{name} >> story",
        "tags": {"role": "db"}, "prefer": ["n1"], "settle": "1s", "allowance": "0s",
        **settings,
    }  # fmt: skip
    return {"tags": {"role": "db"}, "plugins": {"owner": {"things": {"backup": backup}}}}


def ctl(agent, command, *arguments):
    return run(str(SERFCTL), command, f"-rpc-addr={agent.rpc_addr}", *arguments)


def backup(agent):
    with client.connect(agent.rpc_addr) as serf:
        return [(each.holder, each.state, each.answering) for each in serf.resources().resources]


def warns(agent, text):
    def is_listed():
        with agent.client() as serf:
            return any(text in each["cause"] for each in serf.call("problems")["Problems"])

    until(f"{agent.name} has the problem {text!r}", is_listed)
    assert text in ctl(agent, "status").stdout


def test_an_operator_sees_and_moves_the_resource_of_a_pair(agents, tmp_path):
    pair = {"quorum": "majority of 3", "witnesses": ["w"]}
    witness = agents.start("serfd", "w")
    n1 = agents.start("serfd", "n1", config=config("n1", **pair))
    n2 = agents.start("serfd", "n2", config=config("n2", **pair, settle="2s"))
    n1.join(witness)
    n2.join(witness)
    until_is("backup", lambda: backup(witness), [("n1", "held", ["n1", "n2", "w"])])
    line = re.compile(r"\nbackup +owner +n1 +held +\d{4}-.* +n1, n2, w \(witness\)\n")
    until("serfctl lists it", lambda: line.search(ctl(witness, "owner").stdout))
    warns(n1, "owner backup: n2 has other settings: settle")

    (tmp_path / "n1-lost-fails").touch()
    (tmp_path / "n2-gained-fails").touch()
    failed = ctl(witness, "owner", "-move=backup", "-to=n2", "-timeout=1s")
    assert (failed.returncode, "has not moved to n2 within 1 s" in failed.stderr) == (1, True)
    warns(n1, "owner backup: cannot be released")
    (tmp_path / "n1-lost-fails").unlink()
    failed = ctl(witness, "owner", "-move=backup", "-to=n2")
    assert (failed.returncode, "n2 has backup, but cannot start it" in failed.stderr) == (1, True)
    warns(n2, "owner backup: cannot be taken")
    (tmp_path / "n2-gained-fails").unlink()

    until_is("backup", lambda: backup(witness), [("n2", "held", ["n1", "n2", "w"])])
    moved = json.loads(ctl(n2, "owner", "-move=backup", "-to=n1", "-format=json").stdout)
    assert (moved["holder"], moved["state"], moved["returns_to"]) == ("n1", "held", None)
    assert (tmp_path / "story").read_text().split()[-2:] == ["-n2", "+n1"]

    n1.kill()
    witness.kill()
    warns(n2, "owner backup has no holder: its quorum is 2")


def test_the_machine_that_returns_with_its_snapshot_acts_alone_only_if_it_may(agents, tmp_path):
    settings = config("n2", alone_after="1s") | {"snapshot_path": "snapshot", "bootstrap": True}
    things = settings["plugins"]["owner"]["things"]
    things["careful"] = {"gained": ["true"], "lease": "0.5s", "allowance": "0s"}
    n1, n2 = agents.start("serfd", "n1", LOCAL), agents.start("serfd", "n2", LOCAL, config=settings)
    n2.join(n1)
    until("n1 is in the snapshot", lambda: "alive: n1" in (tmp_path / "snapshot").read_text())
    n1.kill()
    n2.kill()
    n2.restart()
    warns(n2, "owner careful has no holder: n2 has not met its cluster")
    until_is("both", lambda: backup(n2), [("n2", "held", ["n2"]), (None, "unheld", ["n2"])])
