"""One cluster of Serf, the last release of serfd as git has it, and today's code."""

import json
import signal

import pytest

from tests.end_to_end.processes import SERFCTL, all_see, all_see_exactly, run, until, until_is
from tests.interop.released_nodes import serfctl, start_release

__all__ = ["start_release"]

pytestmark = [pytest.mark.interop, pytest.mark.long]

KEY = "-encrypt=" + "A" * 32


def test_the_doctor_passes_on_both_releases(agents, start_release):
    members = agents.cluster({"go": "serf", "new": "serfd"}, KEY)
    members["old"] = start_release("old", KEY)
    members["old"].join(members["new"])
    all_see_exactly(members.values(), dict.fromkeys(members, "alive"))
    for name in "new", "old":
        found = json.loads(serfctl(members[name], "doctor -format=json").stdout)
        assert (found["findings"], set(found["tested"])) == ([], set(members) - {name})
        assert [each[:3] for each in found["untested"]] == ["go:"]


def test_old_and_new_nodes_watch_old_and_new_members_together(agents, start_release):
    # With this profile, ordinary detection takes over half a minute.
    options, config = (KEY, "-profile=wan"), {"fail_after": "2s"}
    others = agents.cluster({"go": "serf", "new": "serfd"}, *options)
    others["old"] = start_release("old", *options)
    others["old"].join(others["go"])
    all_see_exactly(others.values(), dict.fromkeys(others, "alive"))

    def watch_and_kill(member):
        member.join(others["go"])
        until("it is watched", lambda: "watched by new, old\n" in serfctl(member, "status").stdout)
        assert "does not know" not in serfctl(member, "status").stdout
        all_see(others.values(), **{member.name: "alive"})
        member.signal(signal.SIGKILL)
        all_see(others.values(), **{member.name: "failed"})
        verdict = f"Marking {member.name} as failed, fail_after reached"
        assert verdict in others["old"].log() + others["new"].log()

    watch_and_kill(agents.start("serfd", "w-new", *options, config=config | {"zone": "a"}))
    watch_and_kill(start_release("w-old", *options, config=config))
    assert not any("Traceback" in agent.log() for agent in agents.all)


def test_a_rolling_upgrade_has_one_holder_after_each_step(agents, start_release, tmp_path):
    def config(name):
        mark = str(tmp_path / f"{name}.holds")
        thing = {"gained": ["touch", mark], "lost": ["rm", "-f", mark], "settle": "1s"}
        thing["timeout"] = "10m"  # a restarted candidate must not wait for one that has left
        things = {"db": thing | {"quorum": "majority of 3", "prefer": ["a", "b"]}}
        return {"state_dir": str(tmp_path / name), "plugins": {"owner": {"things": things}}}

    def holders():
        return [mark.stem for mark in tmp_path.glob("*.holds")]

    nodes = {name: start_release(name, config=config(name)) for name in "abc"}
    for name in "bc":
        nodes[name].join(nodes["a"])
    until_is("the holders", holders, ["a"])
    for name, seed in ("ba", "ac", "ca"):
        assert serfctl(nodes[name], "leave").returncode == 0
        nodes[name].exit_code()
        until_is("the holders", holders, ["b" if name == "a" else "a"])
        nodes[name] = agents.start("serfd", name, f"-join={nodes[seed].bind}", config=config(name))
        all_see_exactly(nodes.values(), dict.fromkeys(nodes, "alive"))
        until_is("the holders", holders, ["a"])


def test_a_member_catches_up_with_a_deploy_that_an_old_one_was_asked_for(
    agents, start_release, tmp_path
):
    secret = "the secret of the jobs"

    def config(name, **new_settings):
        command = ["sh", "-c", 'echo "$1" >> "$0"', str(tmp_path / f"{name}.runs"), "{version}"]
        job = {"command": command, "arguments": {"version": "[0-9]+"}, "drain": "web"}
        job |= {"healthy_for": "1s", "drain_delay": "0s", **new_settings}
        return {
            "state_dir": str(tmp_path / name),
            "services": {"web": {"port": 8080}},
            "plugins": {"runner": {"secret": secret, "jobs": {"deploy": job}}},
        }

    def start(name):
        own = config(name, version="{version}", converge=True)
        return agents.start("serfd", name, f"-join={old.bind}", config=own)

    def runs():
        return {each.stem: each.read_text().split() for each in tmp_path.glob("*.runs")}

    old = start_release("old", config=config("old"))
    present, away = start("present"), start("away")
    all_see_exactly([old, present, away], dict.fromkeys(["old", "present", "away"], "alive"))
    away.kill()
    all_see([old, present], away="failed")
    until("both instances are listed", lambda: "present" in serfctl(old, "services web").stdout)

    command = SERFCTL, "run", f"-rpc-addr={old.rpc_addr}", "deploy", "version=2"
    done = run(*command, env={"SERFD_RUNNER_SECRET": secret})
    assert (done.returncode, runs()) == (0, {"old": ["2"], "present": ["2"]}), done.stdout

    away = start("away")
    until_is("the runs", runs, {"old": ["2"], "present": ["2"], "away": ["2"]})
    until("it is recorded", lambda: "; away caught up" in serfctl(present, "deploys").stdout)
    assert "Not known" not in serfctl(present, "deploys").stdout
    assert runs() == {"old": ["2"], "present": ["2"], "away": ["2"]}
    assert not any("Traceback" in agent.log() for agent in agents.all)


def test_only_a_new_asker_learns_of_failed_queries_and_only_from_new_members(agents, start_release):
    handler = "-event-handler=query:load=echo no disk >&2; exit 3"
    members = agents.cluster({"go": "serf", "new": "serfd", "other": "serfd"}, handler)
    members["old"] = start_release("old", handler)
    members["old"].join(members["new"])
    all_see_exactly(members.values(), dict.fromkeys(members, "alive"))
    for name, member in members.items():
        asked = serfctl(member, "query -timeout=3s -relay-factor=2 load")
        told = "Failed on new, other: script 'echo': exit status 3\n"
        silent = "No answer: go, new, old, other\n"
        assert asked.stderr == silent + (told if name in ("new", "other") else "")
        assert asked.stdout.endswith("Total Acks: 4\nTotal Responses: 0\n")
        assert asked.returncode == 0
