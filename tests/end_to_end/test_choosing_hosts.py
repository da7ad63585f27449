"""`serfctl event` for chosen members and `serfctl outcome`, with real daemons."""

import json
import signal
import sys
from contextlib import closing

import pytest

from tests.end_to_end.pages import Reader, blocks
from tests.end_to_end.processes import SERFCTL, agents, all_see_exactly, run, until, until_is
from tests.interop.released_nodes import serfctl, start_release
from tests.releases.sources import LAST, last_release_in

__all__ = ["agents", "start_release"]

pytestmark = pytest.mark.daemon

GUIDE = "guides/sending-events.md"
CHOOSING = "## Choose the hosts"
NOTE = "read -r version; echo $SERF_SELF_NAME:$version >> runs"


@pytest.fixture
def reader(tmp_path):
    with closing(Reader(tmp_path)) as reader:
        yield reader


def config(role, *more):
    return {"tags": {"role": role}, "event_handlers": [f"user:deploy={NOTE}", *more]}


def joined(*members):
    for member in members[1:]:
        member.join(members[0])
    all_see_exactly(members, {member.name: "alive" for member in members})
    return members


def runs(folder):
    return sorted((folder / "runs").read_text().split())


@pytest.mark.long
@pytest.mark.parametrize("is_mixed", [False, pytest.param(True, marks=pytest.mark.interop("serf"))])
def test_the_guide(reader, tmp_path, is_mixed):
    names = "web1", "web2", "db1"
    for number, name in enumerate(names, 7):
        settings = f'tags.role = "{name[:-1]}"\n{blocks(GUIDE)[0].text}'
        reader.start(name, f"10.0.0.{number}", settings)
    reader.see("$ serfctl members -status alive | wc -l\n3\n")
    reader.follow(GUIDE, skipped={"[plugins.deploy]": "test_pages.py"}, before=CHOOSING)
    log = tmp_path / "deploys.log"
    assert set(log.read_text().splitlines()) == {f"{name} deploys v1" for name in names}
    log.unlink()
    if is_mixed:
        last = f"PYTHONPATH={last_release_in(tmp_path / LAST)} {sys.executable} -m serfd.daemon"
        for number, program in enumerate(["serf", last], 20):
            address = f"10.0.0.{number}"
            reader.host.ip(f"addr add {address}/32 dev lo")
            reader.type(
                f"{program} agent -node old{number} -bind {address} -rpc-addr {address}:7373 "
                "-tag role=db -event-handler 'user:deploy=sh deploy.sh' -join 10.0.0.7 &"
            )
    reader.see(f"$ serfctl members -status alive | wc -l\n{5 if is_mixed else 3}\n")
    reader.follow(GUIDE, skipped={}, after=CHOOSING)
    deploys = set(log.read_text().splitlines())
    assert deploys == {f"web{host} deploys v{version}" for host in (1, 2) for version in (2, 3)}


def test_a_mistaken_choice_sends_nothing_and_a_look_up_has_its_statuses(agents, tmp_path):
    web = agents.start("serfd", "n1", config=config("web"))
    joined(web, agents.start("serfd", "n2", config={"tags": {"role": "db"}}))
    mistakes = {
        "-tag role=wbe deploy": "no member matches",
        "-node n1 -node m2 -wait deploy": "there is no member 'm2'",
        "-node= deploy": "an empty name",
        "-tag zone= deploy": "an empty name",
        "-tag role=web -tag role=db deploy": "Give each tag once",
        "-tag role=( deploy": "invalid choice",
        "deploy -node=n1": "Nothing was sent",
        "_serfd:deploy": "invalid choice",
    }
    for arguments, why in mistakes.items():
        refused = serfctl(web, f"event {arguments}")
        assert (refused.returncode, why in refused.stderr) == (1, True), refused
    lacking = serfctl(web, "event -tag role=web|db -wait deploy v1")
    assert lacking.returncode == 1
    assert (
        lacking.stderr == "Not every chosen member has a handler: 1 handled, 1 without a handler\n"
    )
    sent = serfctl(web, "event -node n1 deploy v2")
    assert (sent.returncode, sent.stderr) == (0, "")
    found = serfctl(web, "outcome -json -node n1 deploy")
    answer = json.loads(found.stdout)
    assert (found.returncode, answer["event"], answer["payload"]) == (0, "deploy", "v2")
    earlier = serfctl(web, "outcome -tag role=web|db deploy v1")
    assert earlier.returncode == 1
    assert earlier.stdout.startswith("Event deploy 'v1'; 1 newer of its name since\n")
    assert serfctl(web, "outcome deploy v2").returncode == 3
    unset = run(SERFCTL, "outcome", f"-rpc-addr={web.rpc_addr}", "-node=n1", "deploy", "")
    assert unset.returncode == 3
    assert runs(tmp_path) == ["n1:v1", "n1:v2"]


def test_a_lone_member_knows_after_a_restart_which_deploy_it_has_run_last(agents, tmp_path):
    settings = config("web") | {"state_dir": str(tmp_path / "state")}
    web = agents.start("serfd", "n1", config=settings)
    for version in "v2", "v3":
        assert serfctl(web, f"event -wait deploy {version}").returncode == 0
    web.signal(signal.SIGINT)
    web.exit_code()
    web = agents.start("serfd", "n1", config=settings)
    newest = serfctl(web, "outcome deploy")
    assert newest.returncode == 0
    assert newest.stdout.startswith("Event deploy (its payload was not stored)\n")
    rollback = serfctl(web, "outcome -json deploy v2")
    assert (rollback.returncode, json.loads(rollback.stdout)["superseded"]) == (3, ["n1"])
    assert rollback.stderr == "Succeeded, but another event of its name has run since on n1\n"
    assert serfctl(web, "outcome -since 1h deploy v2").returncode == 0


@pytest.mark.long
@pytest.mark.interop("serf")
def test_the_last_release_obeys_a_choice_and_serf_is_named(agents, start_release, tmp_path):
    today, older, serf = joined(
        agents.start("serfd", "n1", config=config("web")),
        start_release("n2", config=config("old")),
        agents.start("serf", "n3", config=config("serf", "user=touch starred")),
    )
    spared = serfctl(today, "event -tag role=web -wait deploy v1")
    assert spared.returncode == 0
    assert spared.stderr.endswith("handlers for `*` and `user`: n3\n")
    until("the handler for all events has run", (tmp_path / "starred").exists)
    assert serfctl(today, "event -node n1 -node n3 -wait deploy v2").returncode == 3
    for sender in today, older:
        assert serfctl(sender, "event -tag role=web|old -wait deploy v3").returncode == 0
    assert serfctl(serf, "event -tag role=web deploy never").returncode == 1
    # Serf keeps the choice in its state, and replays it.
    for agent in today, older:
        agent.signal(signal.SIGKILL)
    for name, role in ("n4", "web"), ("n5", "db"):
        late = agents.start("serfd", name, config=config(role))
        assert serfctl(late, f"join -replay {serf.bind}").returncode == 0
    assert serfctl(serf, "event deploy last").returncode == 0
    expected = "n1:v1 n1:v2 n1:v3 n1:v3 n2:v3 n2:v3 n3:last n4:last n4:v1 n4:v3 n4:v3 n5:last"
    until_is("the runs", lambda: runs(tmp_path), expected.split())
