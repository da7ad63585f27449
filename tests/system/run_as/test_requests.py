"""Rules 1 to 4 of the border: what the daemon's user can send, and what a program gets of it."""

import json
import os
import socket
import time
from urllib.parse import unquote

import pytest

from serfd.protocol.gossip.member_table import META_SIZE_MAX
from serfd.protocol.wire.excerpts import DEFINITIONS_MAX
from serfd.protocol.wire.swim_messages import NAME_SIZE_MAX
from serfd.system.handlers.script_event import ChangeLine, MemberLine, ScriptEvent
from serfd.system.run_as import reading, requests
from tests.system.run_as.border import DAEMON, EVENT, OTHER, acting_as, changed, for_script

pytestmark = pytest.mark.slow

JOIN = ScriptEvent("member-join", members=[MemberLine("n2", "10.0.0.2", {"role": "web"})])
CHANGE = ChangeLine("shop", "shop-1", "n2", "[fd00::2]:80", None, "passing", 1, 2, ["a", "b"])
UPDATE = ScriptEvent("service-updated", changes=[CHANGE])


# 1. Only programs cross.


@pytest.mark.parametrize("plugin", ["own", "dns", "owner"])
def test_the_table_of_another_plugin_runs_nothing(border, plugin):
    border.configure(f"""
        [plugins.a]
        plugin = "{plugin}"
        run_as = "root"
        handlers = ["id"]
        target = "/etc/a"
        reload = "id"
        jobs.j = {{ run_as = "root", command = ["id"] }}
    """)
    assert "has no such script" in border.refusal(for_script("id"))
    assert "has no such job" in border.refusal(requests.for_job("a", "root", "j", ["id"], {}))
    assert "has no such file" in border.refusal(requests.for_file("a", "root", "reload", "id"))


def test_of_a_generated_file_only_check_and_reload_run(border):
    border.configure(f"""
        [plugins.template]
        run_as = "root"
        target = "{border.state}/peers"
        check = ["echo", "{{}}"]
        reload = "id -un; test ! -e {border.state}/peers"
        verify = "id"
    """)
    check = requests.for_file("template", "root", "check", ["echo", "{}"])
    assert border.output(check) == f"{border.state}/.peers.serfd-template.tmp\n"
    reload = f"id -un; test ! -e {border.state}/peers"
    assert border.output(requests.for_file("template", "root", "reload", reload)) == "root\n"
    verify = requests.for_file("template", "root", "verify", "id")
    assert "step is invalid" in border.refusal(verify)
    assert "another command" in border.refusal(changed(verify, step="reload"))


def test_a_command_without_run_as_does_not_run(border):
    border.configure("""
        plugins.a = { plugin = "script", handlers = ["id"] }
        plugins.runner.jobs.j.command = ["id"]
        plugins.hosts.reload = "id"
        plugins.b = { plugin = "script", run_as = "root" }
    """)
    for user in "root", "":
        for request in (
            for_script("id", user=user),
            requests.for_job("runner", user, "j", ["id"], {}),
            requests.for_file("hosts", user, "reload", "id"),
        ):
            assert "no run_as" in border.refusal(request)


def test_a_handler_runs_only_for_the_events_of_its_filter(border):
    assert border.output(border.script("id -un", on="user:a")) == "root\n"
    for event in EVENT._replace(name="b"), EVENT._replace(kind="query"), JOIN:
        assert "no such handler" in border.refusal(for_script("id -un", event))


def test_a_third_user_is_refused(border):
    run, pipe = border.connect(OTHER)
    os.close(pipe)
    assert "only daemon and root" in run.end().why


# 2. One typed request.


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"argv": ["id"]}, "exactly the fields"),
        ({"kind": "plugin"}, "unknown kind"),
        ({"kind": ["script"]}, "unknown kind"),
        ({"version": 2}, "restart serfd"),
        ({"version": True}, "restart serfd"),
        ({"table": 1}, "table is invalid"),
        ({"event": "user:a"}, "event is invalid"),
        ({"ltime": "7; id"}, "ltime is invalid"),
        ({"payload": "xyz"}, "payload is invalid"),
        ({"tags": {"a": 1}}, "tags is invalid"),
        ({"node": "\ud800"}, "node is invalid"),
        ({"node": "a\0LD_PRELOAD=x"}, "NUL"),
    ],
    ids=str,
)
def test_a_field_that_is_unknown_or_invalid_is_refused(border, fields, why):
    assert why in border.refusal(changed(border.script("id"), **fields))


@pytest.mark.parametrize("content", [b"[]", b"{", b"\xff", b"[" * 100_000], ids=len)
def test_what_is_no_object_is_refused(border, content):
    border.script("id")
    assert "no object" in border.refusal(content)


def test_a_request_is_parsed_within_a_limit_on_memory_and_only_where_run_as_is_used(border):
    nested = b"[" + b"[[[[[[[[{}]]]]]]]]," * 440_000 + b"0]"
    assert "have no run_as" in border.refusal(nested)
    border.script("id")
    assert "MiB of memory" in border.refusal(nested)


def test_names_and_tags_may_be_as_long_as_gossip_carries_them(border):
    def events(more):
        name, tag, text = (
            "x" * (size + more) for size in (NAME_SIZE_MAX, META_SIZE_MAX, DEFINITIONS_MAX)
        )
        yield JOIN._replace(members=[MemberLine(name, "10.0.0.2", {})])
        yield JOIN._replace(members=[MemberLine("a", "10.0.0.2", {"role": tag})])
        yield UPDATE._replace(changes=[CHANGE._replace(id=text, tags=[text])])

    for longest, too_long in zip(events(0), events(1), strict=True):
        assert border.output(border.script("wc -l", longest)) == "1\n"
        assert "is invalid" in border.refusal(border.script("wc -l", too_long))


def test_the_input_is_built_within_the_limit_on_memory(border):
    # With one wide character, Python takes four bytes for each character of a text.
    wide = CHANGE._replace(tags=["\N{ROCKET}" + "x" * 65_000])
    request = border.script("true", UPDATE._replace(changes=[wide] * 125))
    assert "MiB of memory" in border.refusal(request)


def test_a_value_that_no_argument_can_hold_is_refused_before_its_path_is_checked(border):
    request = border.job(["true", "/srv/{a}"], more='arguments.a = "x+"', a="x" * 140_000)
    assert "values is invalid" in border.refusal(request)


def test_the_variables_have_a_limit(border):
    request = changed(border.script("true"), tags={"a": "x" * reading.VARIABLES_MAX})
    assert "variables have more than" in border.refusal(request)


def test_a_request_that_is_too_long_is_refused_before_it_is_read(border):
    run, pipe = border.connect()
    socket.send_fds(run.link, [(reading.SIZE_MAX + 1).to_bytes(4)], [pipe, pipe])
    os.close(pipe)
    assert "expected at most" in run.end().why


def test_a_request_that_trickles_is_refused(border):
    request = border.script("id")
    run, pipe = border.connect()
    socket.send_fds(run.link, [len(request).to_bytes(4)], [pipe, pipe])
    os.close(pipe)
    with pytest.raises(BrokenPipeError):  # noqa: PT012
        for byte in request[:-1]:
            run.link.send(bytes([byte]))
            time.sleep(2 * reading.TIME_MAX / len(request))
    assert "has not arrived within 10 s" in run.end().why


def test_a_second_request_on_the_connection_starts_nothing(border):
    request = border.script("echo runs; exec sleep 900")
    run = border.start(request)
    assert run.line() == "runs"
    run.link.sendall(len(request).to_bytes(4) + request)
    assert run.end() == (-15, "", "")


# 3. The launcher builds arguments, variables and input.


def test_a_script_gets_the_variables_of_cron_and_serf_and_no_others(border, monkeypatch):
    monkeypatch.setenv("LANG", "C.UTF-8")
    line = "id -un; pwd -P; umask; cat /dev/stdin >/dev/stderr; env -u PWD"
    border.script(line, user=OTHER.pw_name)
    request = for_script(line, user=OTHER.pw_name, tags={"x=\nLD_PRELOAD": "y", "role": "db"})
    user, folder, umask, payload, *variables = border.output(request).splitlines()
    assert (user, umask, payload) == (OTHER.pw_name, "0022", "v1")
    assert folder == os.path.realpath(OTHER.pw_dir)
    assert dict(variable.split("=", 1) for variable in variables) == {
        "HOME": OTHER.pw_dir,
        "LOGNAME": OTHER.pw_name,
        "USER": OTHER.pw_name,
        "SHELL": "/bin/sh",
        "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
        "LANG": "C.UTF-8",
        "SERF_EVENT": "user",
        "SERF_USER_EVENT": "a",
        "SERF_USER_LTIME": "7",
        "SERF_SELF_NAME": "n1",
        "SERF_SELF_ROLE": "db",
        "SERF_TAG_ROLE": "db",
        "SERF_TAG_X__LD_PRELOAD": "y",
    }


def test_a_program_has_only_its_three_streams_and_its_own_groups(border):
    request = border.script("id -G; ls /proc/$$/fd; exec grep Sig[IB] /proc/$$/status", user="bin")
    groups, *rest = border.output(request).split("\n", 1)
    assert groups.split() == [str(gid) for gid in os.getgrouplist("bin", OTHER.pw_gid)]
    files, masks = rest[0].split()[:3], rest[0].split()[3:]
    assert files == ["0", "1", "2"]
    # glibc keeps the signals 32 and 33 to itself, and its posix_spawn leaves them ignored.
    assert masks[::2] == ["SigBlk:", "SigIgn:"]
    assert [int(mask, 16) & ~(0b11 << 31) for mask in masks[1::2]] == [0, 0]


def test_a_job_reads_nothing_and_gets_only_values_that_its_patterns_allow(border):
    words = ["sh", "-c", 'readlink /proc/self/fd/0; echo "$0"', "{rev}"]
    request = border.job(words, more='arguments.rev = "[0-9]+(\\\\.[0-9]+)*"', rev="1.2")
    assert border.output(request) == "/dev/null\n1.2\n"
    assert "not allowed" in border.refusal(changed(request, values={"rev": "1\n"}))
    assert "missing or unknown" in border.refusal(changed(request, values={}))
    assert "exactly the fields" in border.refusal(changed(request, payload="41"))


def test_a_value_never_chooses_the_program(border):
    request = border.job(["{what}"], more='arguments.what = ".*"', what="id")
    assert "must be fixed" in border.refusal(request)


def test_a_members_line_cannot_be_forged(border):
    assert border.output(border.script("cat", JOIN)) == "n2\t10.0.0.2\tweb\trole=web\n"
    forged = JOIN._replace(members=[MemberLine("a\t1.1.1.1\nb", "fd00::2", {})])
    assert border.output(for_script("cat", forged)) == "a%091.1.1.1%0Ab\tfd00::2\t\t\n"
    for address in "0.0.0.0/0 }; flush ruleset", "fe80::1%$(id)", "10.0.0.2\n", "":
        request = changed(for_script("cat", JOIN), members=[["n2", address, {}]])
        assert "members is invalid" in border.refusal(request)
    assert "has no payload" in border.refusal(changed(for_script("cat", JOIN), payload="41"))


@pytest.mark.parametrize(
    "reader",
    [
        'while read name address rest; do echo "$address"; done',
        'while read -r line; do echo "$line" | cut -f2; done',
        """tr '\\t' '\\037' | awk -F '\\037' '{print $2}'""",
        "awk '{print $2}'",
        "while read -r line; do echo $line | awk '{print $2}'; done",
        'while read -r line; do set $line; echo "$2"; done',
        'cd /; while read -r line; do set -- $line; echo "$2"; done',
    ],
)
def test_no_name_or_role_passes_for_an_address(border, reader):
    names = "", "a b", "a\x1fb", "a\\", "a\\tb", "a\u2028b", "*", "-n", "--", "+f"
    members = [MemberLine(name, "10.0.0.2", {"role": "web\\"}) for name in names]
    output = border.output(border.script(reader, JOIN._replace(members=members)))
    assert output == "10.0.0.2\n" * len(names)


def test_ordinary_names_and_tags_stay_as_they_are(border):
    event = JOIN._replace(members=[MemberLine("köln-1.a_b:2", "10.0.0.2", {"a": 'b, "c" 5%'})])
    assert border.output(border.script("cat", event)) == event.input.decode()


def test_the_escaping_can_be_undone(border):
    texts = "a b", "a%20b", "%2520", "% 1", "%5c\\", "-a-"
    members = [MemberLine(text, "10.0.0.2", {"role": text}) for text in texts]
    lines = border.output(border.script("cut -f1,3", JOIN._replace(members=members)))
    assert list(map(unquote, lines.splitlines())) == [f"{text}\t{text}" for text in texts]


def test_an_odd_instance_neither_forges_an_address_nor_blocks_the_others(border):
    odd = CHANGE._replace(service="a b", id="", member="c\x1fd")
    event = UPDATE._replace(changes=[odd, CHANGE._replace(address="--flush:80")])
    assert border.output(border.script("awk '{print $4}'", event)) == "[fd00::2]:80\nnone\n"


@pytest.mark.parametrize("address", ["a:99999", "[1.2.3.4]:80"])
def test_a_malformed_address_of_an_instance_is_refused(border, address):
    event = UPDATE._replace(changes=[CHANGE._replace(address=address)])
    assert "changes is invalid" in border.refusal(border.script("cat", event))


def test_an_instances_line_cannot_be_forged(border):
    line = "shop\tshop-1\tn2\t[fd00::2]:80\tnone\tpassing\t1\t2\ta,b\n"
    assert border.output(border.script("cat", UPDATE)) == line
    named = UPDATE._replace(changes=[CHANGE._replace(address="db.example:80")])
    assert "db.example:80" in border.output(for_script("cat", named))
    for fields in {"address": "a;id:80"}, {"address": "[a]:80"}, {"after": "x"}, {"total": "x"}:
        forged = UPDATE._replace(changes=[CHANGE._replace(**fields)])
        assert "changes is invalid" in border.refusal(for_script("cat", forged))


def test_a_long_input_arrives_whole(border):
    members = [MemberLine(f"n{number}", "10.0.0.2", {"a": "x" * 500}) for number in range(10_000)]
    assert border.output(border.script("wc -l", JOIN._replace(members=members))) == "10000\n"


def test_only_roots_links_choose_the_file_of_a_check(border):
    def check(target):
        border.configure(
            f'plugins.hosts = {{ run_as = "root", target = "{target}", check = "echo {{}}" }}'
        )
        return requests.for_file("hosts", "root", "check", "echo {}")

    (border.folder / "link").symlink_to("state/peers")
    assert border.output(check(border.folder / "link")).startswith(f"{border.state}/.peers.")
    with acting_as(DAEMON):
        (border.state / "peers").symlink_to(border.etc / "any")
    for target in border.state / "peers", border.folder / "link":
        assert "peers is a link that others than root" in border.refusal(check(target))


# 4. Descriptors are anonymous pipes.


def test_no_file_but_an_anonymous_pipe_is_lent(border):
    request = border.script("echo changed >/dev/stdout")
    precious = border.write("precious", "as it was")
    os.mkfifo(border.state / "pipe:[1]")
    first, second = socket.socketpair(type=socket.SOCK_DGRAM)
    reading_end, pipe = os.pipe()
    regular = os.open(precious, os.O_RDONLY)
    named = os.open(border.state / "pipe:[1]", os.O_RDWR)
    try:
        for other in regular, named, first.fileno(), reading_end:
            assert "two anonymous pipes" in border.refusal(request, files=[pipe, other])
        for count in 1, 3:
            assert "two anonymous pipes" in border.refusal(request, files=[pipe] * count)
    finally:
        for file in reading_end, pipe, regular, named, first.detach(), second.detach():
            os.close(file)
    assert precious.read_text() == "as it was"


def test_no_file_may_come_with_the_rest_of_a_request(border):
    request = border.script("true")
    run, pipe = border.connect()
    socket.send_fds(run.link, [len(request).to_bytes(4)], [pipe, pipe])
    socket.send_fds(run.link, [request], [pipe])
    os.close(pipe)
    assert "no other file" in run.end().why


def test_a_request_has_no_command_line(border):
    assert "sesame" not in json.dumps(json.loads(border.script("login sesame")))
