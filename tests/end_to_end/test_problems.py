"""What a real daemon lists as its problems."""

import resource
from contextlib import suppress

import pytest

from serfd import client
from serfd.ctl.main import main
from tests.end_to_end.processes import LOCAL, free_port, until_is

pytestmark = pytest.mark.daemon


@pytest.fixture
def serfctl(capsys):
    def serfctl(agent, *words):
        main([*words, f"-rpc-addr={agent.rpc_addr}"])
        return capsys.readouterr().out

    return serfctl


@pytest.mark.slow
def test_each_file_that_cannot_be_written_is_named(agents, serfctl, tmp_path):
    def named():
        status = serfctl(agent, "status", "-format=json")
        return [file for file in files if f"{file}: " in status]

    def write(key):
        serfctl(agent, "keys", f"-install={key * 32}")
        with client.connect(agent.rpc_addr) as serf, suppress(client.RpcError):
            serf.register(key)

    files = ["/snapshot", "/rotated-keys.json", "/services.json", "/mailbox.sqlite"]
    config = {
        "encrypt_key": "A" * 32,
        "state_dir": str(tmp_path / "state"),
        "snapshot_path": str(tmp_path / "snapshot"),
        "plugins": {"script": {"handlers": ["true"], "durable": True}},
    }
    agent = agents.start("serfd", "a", LOCAL, config=config)
    assert named() == []
    limits = resource.prlimit(agent.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(agent.pid, resource.RLIMIT_FSIZE, (0, limits[1]))
    write("B")
    main(["event", f"-rpc-addr={agent.rpc_addr}", "-coalesce=false", "deploy"])
    until_is("the files", named, files)
    resource.prlimit(agent.pid, resource.RLIMIT_FSIZE, limits)
    until_is("services.json is retried", lambda: "/services.json" in named(), False)
    assert '"B"' in (tmp_path / "state/services.json").read_text()
    write("C")
    assert not {"/rotated-keys.json", "/services.json"} & set(named())


def test_problems_and_the_history_hold_no_secret_of_the_settings(agents, serfctl):
    url = f"http://me:sesame@127.0.0.1:{free_port()}/sesame?sesame"
    checks = {
        "page": {"http": url, "headers": {"X": "sesame"}, "body": "sesame"},
        "shell": {"command": "A=sesame false sesame"},
        "absent": {"command": ["/no/program", "sesame"]},
    }
    config = {
        "retry_join": ["exec=false sesame"],
        "services": {"a": {"checks": checks}},
        "plugins": {"webhook": {"url": url}},
    }
    agent = agents.start("serfd", "a", LOCAL, config=config)
    until_is("the checks", lambda: serfctl(agent, "history").count("service:a:"), 3)
    until_is("the seed", lambda: "exec=" in serfctl(agent, "status"), True)
    for command in ("status", "history", "doctor", "plugins"):
        assert "sesame" not in serfctl(agent, command, "-format=json")
    assert "sesame" not in agent.log()


@pytest.mark.long
def test_strict_fails_for_a_member_that_is_only_remembered_until_it_is_given_up(
    agents, capsys, tmp_path
):
    def run(*words):
        return main([*words, f"-rpc-addr={first.rpc_addr}"]), *capsys.readouterr()

    # With a snapshot, a member that finds none of its peers could not tell what is down.
    config = {"state_dir": str(tmp_path / "state"), "snapshot_path": ""}
    first = agents.start("serfd", "a", LOCAL, config=config)
    other = agents.start("serfd", "b", LOCAL, config={"services": {"shop": {"port": 80}}})
    first.join(other)
    stored = tmp_path / "state/members.json"
    until_is("the file", lambda: stored.exists() and "shop" in stored.read_text(), True)
    assert run("status", "-all", "-strict")[0] == 0
    assert "needs -all" in run("status", "-strict")[2]
    first.kill()
    other.kill()
    first.restart()
    code, out, err = run("status", "-all", "-strict")
    assert (code, "shop has no healthy instance" in out, "1 member(s) down" in err) == (
        1,
        True,
        True,
    )
    assert (run("status", "-all")[0], list(first.statuses())) == (1, ["a"])
    assert run("force-leave", "b") == (0, "", "")
    assert run("status", "-all", "-strict")[:2] == (
        0, "Cluster:  no problems; 1 of 1 members answered\n",
    )  # fmt: skip
