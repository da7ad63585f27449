"""A plugin that uses every public member of `Agent`, and writes down what it gets.

For a new member, add a line to USES: an expression whose value is the same on every run.
"""

import asyncio
import inspect
import json
import socket

from msgspec.structs import replace
from twisted.internet.defer import maybeDeferred
from twisted.internet.protocol import Factory
from twisted.protocols.wire import Echo

from serfd.hooks import (
    HttpAnswer,
    HttpRequest,
    MemberVersion,
    NodeProblem,
    Selection,
    ServiceDeploys,
    Topic,
    hookimpl,
)
from serfd.protocol.wire.ballots import Ballot

KEY, OTHER_KEY = "A" * 22 + "==", "B" * 21 + "A=="
BALLOT = Ballot(b"key", 7, 1, 1.0)
TOPIC = Topic("count", list[str], dict[str, int])

USES = {
    "name plugin version hook_timeout": lambda a: (a.name, a.plugin, a.version, a.hook_timeout),
    "update_tags": lambda a: a.update_tags({"role": "web", "port": "80"}, delete=["old"]),
    "tags tags_room": lambda a: (dict(a.tags), a.tags_room({"a": "b"})),
    "me member": lambda a: (a.me.status, dict(a.me.tags), a.member("n1") == a.me, a.member("x")),
    "members": lambda a: [each.name for each in a.members(tags={"role": "web"})],
    "members_version status_counts": lambda a: (a.members_version, a.status_counts()),
    "trust is_isolated awaits_others": lambda a: (a.trust, a.is_isolated, a.awaits_others),
    "hand_over take_over": lambda a: (
        a.hand_over([a.me.name, b"x"]) or (a.take_over(), a.take_over())
    ),
    "shared": lambda a: a.shared(list) is a.shared(list),
    "follow_problems problem_followers": lambda a: (
        callable(a.follow_problems(lambda: None)),
        a.problem_followers(),
    ),
    "report_unknown_keys": lambda a: a.report_unknown_keys("n2", ["later"]),
    "has_member_problems": lambda a: a.has_member_problems(),
    "member_problems": lambda a: a.member_problems(),
    "is_survivor": lambda a: a.is_survivor,
    "on_trust_change": lambda a: heard(a.on_trust_change),
    "fail_after": lambda a: a.fail_after,
    "watch": lambda a: heard(
        lambda note: a.watch(Selection(tags={"new": "1"}), lambda w: w.members and note(1)).close,
        lambda: a.update_tags({"new": "1"}),
    ),
    "registry": lambda a: a.registry.register("api", {"port": 81}),
    "services": lambda a: [type(each) for each in a.services("api")],
    "check_output follow_services": lambda a: (
        a.follow_services(print)() or a.check_output(critical(a.services("api")[0]))
    ),
    "add_reader reads": lambda a: (callable(a.add_reader(lambda change: None)), a.reads),
    "drain": lambda a: a.drain("api", force=True, delay=0),
    "undrain": lambda a: a.undrain("api"),
    "change_maintenance": lambda a: a.change_maintenance("n1", "api", enable=False, wait=False),
    "catalog service_rules": lambda a: (type(a.catalog), a.service_rules),
    "coordinate rtt": lambda a: (a.coordinate(), a.rtt("n1")),
    "user_event follow": lambda a: heard(
        lambda note: a.follow(lambda event: event.name == "e" and note(event)),
        lambda: a.user_event("e", b"\xff", coalesce=False),
    ),
    "query respond": lambda a: anext(a.query("echo", b"\xff")),
    "ask_votes follow_votes": lambda a: heard(
        lambda note: a.follow_votes(7, lambda vote: note(vote.ballot)),
        lambda: a.ask_votes(["n1"], BALLOT),
    ),
    "ask_member answer_member follow_questions": lambda a: heard(
        lambda note: a.follow_questions(
            lambda question: a.answer_member(question, b"yes"), lambda _, answer: note(answer)
        ),
        lambda: a.ask_member("n1", b"really?"),
    ),
    "ask answer": lambda a: (
        a.answer(TOPIC, lambda member, words: {member: len(words)}) and a.ask("n1", TOPIC, ["a"])
    ),
    "resources": lambda a: a.resources.survey(),
    "report_deploy cluster_status": lambda a: (
        a.report_deploy("r", "j", "s") and a.cluster_status().addCallback(lambda it: it.deploys)
    ),
    "report_deploys cluster_deploys": lambda a: (
        a.report_deploys(ServiceDeploys("web", {"n1": MemberVersion("r", "1.2", "current")}))
        and a.cluster_deploys()
    ),
    "outages follow_outages missing_members": lambda a: (
        a.follow_outages(lambda: None) and (a.outages() is None, list(a.missing_members()))
    ),
    "install_key": lambda a: a.install_key(OTHER_KEY),
    "use_key": lambda a: a.use_key(OTHER_KEY),
    "remove_key": lambda a: a.remove_key(KEY),
    "list_keys": lambda a: a.list_keys(),
    "join": lambda a: refusal(a.join("/no name")),
    "force_leave": lambda a: a.force_leave("gone"),
    "stats": lambda a: a.stats()["runtime"].keys(),
    "report_problem problems": lambda a: (
        a.report_problem(NodeProblem("mine", "why", "how"))
        and [each.cause for each in a.problems() if each.kind == "mine"]
    ),
    "record history": lambda a: (
        a.record("mine", "what", "who") or a.history("who").addCallback(lambda found: found[0].text)
    ),
    "failed plugins": lambda a: a.failed("on purpose") or a.plugins()[0].last_error,
    "metrics": lambda a: (
        a.metrics.sample("s", 2) or a.metrics.all().samples["plugins.every_member.s"].sum
    ),
    "logger follow_log": lambda a: heard(
        lambda note: a.follow_log(lambda lines: note(1) if "100%" in "".join(lines) else None),
        lambda: a.logger.info("%d%%", 100),
    ),
    "uptime wall_clock": lambda a: (0 < a.uptime < 600, a.wall_clock() > 1e9),
    "random reactor state_dir": lambda a: (type(a.random), type(a.reactor), a.state_dir.is_dir()),
    "in_thread": lambda a: a.in_thread(lambda: (a.me.name, dict(a.tags))),
    "running_for": lambda a: a.running_for("/missing"),
    "run": lambda a: asyncio.gather(
        a.run(["cat"], stdin=bytes(1 << 20)).addCallback(lambda ran: len(ran.stdout)),
        refusal(a.run(["/missing"])),
    ),
    "run_job": lambda a: refusal(maybeDeferred(a.run_job, "missing", {})),
    "sleep as_task": lambda a: a.as_task(asyncio.wait_for(a.sleep(0), 9)),
    "later": lambda a: heard(lambda note: a.later(0, note, 1)),
    "every": lambda a: heard(lambda note: a.every(0.01, note, 1)),
    "listen": lambda a: a.in_thread(
        echoed, a.listen("127.0.0.1:0", Factory.forProtocol(Echo)), socket.SOCK_STREAM
    ),
    "listen_udp": lambda a: a.in_thread(
        echoed, port := a.listen_udp("127.0.0.1:0", lambda *x: port.send(*x)), socket.SOCK_DGRAM
    ),
    "ask_plugin": lambda a: a.ask_plugin(a.plugin, HttpRequest("GET", "/path", "", {})),
    "at_stop": lambda a: callable(a.at_stop(lambda: a.logger.info("at_stop was called"))),
    "reload": lambda a: heard(
        lambda note: a.follow_log(lambda new: note(1) if "Reload com" in "".join(new) else None),
        a.reload,
    ),
    "leave": lambda a: a.leave(),
    "shut_down": lambda a: a.shut_down(),
}


async def heard(subscribe, cause=lambda: None):
    """Return the first value that a listener gets."""
    values = asyncio.Queue()
    end = subscribe(values.put_nowait)
    cause()
    try:
        return await values.get()
    finally:
        end()


def critical(instance):
    return replace(instance, service=replace(instance.service, health="critical"))


def refusal(command):
    return command.addErrback(lambda failure: (failure.type, str(failure.value)))


def echoed(port, kind):
    with socket.socket(type=kind) as client:
        client.settimeout(20)
        client.connect(("127.0.0.1", int(port.address.rpartition(":")[2])))
        client.send(b"hello")
        return client.recv(9)


@hookimpl
def query(query, agent):
    return agent.respond(query, query.payload)


@hookimpl
def http_request(request):
    return HttpAnswer(200, "text/plain", request.path.encode())


@hookimpl
async def user_event(event, agent):
    if event.name != "go":
        return
    found = {}
    for names, use in USES.items():
        try:
            value = use(agent)
            if inspect.isawaitable(value):
                value = await asyncio.wait_for(value, 20)
            found[names] = repr(value)
        except Exception as error:  # noqa: BLE001 - the test shows it
            found[names] = f"FAILED: {error!r}"
    (agent.state_dir / "found.json").write_text(json.dumps(found))
