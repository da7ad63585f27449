import re
import shutil
import sys
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from serfd.base.errors import ConfigError
from serfd.base.package_files import bundled_plugins
from serfd.config.durations import Seconds
from serfd.events import Instance, Member, Status
from serfd.hooks import RenderError, Service
from tests.plugins.agents import built
from tests.plugins.template.template_host import ME, Running, template
from tests.plugins.values import member

TEMPLATES = Path(__file__).parents[3] / "conf/templates"
EXAMPLES = [TEMPLATES / "haproxy.cfg.j2", TEMPLATES / "nginx.conf.j2"]


@pytest.fixture
def render(tmp_path):
    """Writes a template, and returns the text rendered from it and the members."""

    def rendered(text: str, *members: Member, **more: str) -> str:
        path = tmp_path / "t.j2"
        path.write_text(text)
        for name, included in more.items():
            (tmp_path / name).write_text(included)
        content: bytes = template.Template(str(path)).render(members, ME, None)
        return content.decode()

    return rendered


def test_a_template_can_use_the_members_and_this_node(render):
    text = render(
        "{% for m in members %}\n"
        "{{ m.name }} {{ m.ip }} {{ m.port }} {{ m.address }} {{ m.tags.role }} {{ m.status }}\n"
        "{% endfor %}\n"
        "{{ me.name }} {{ name }} {{ tags.role }}\n",
        member("a", 7, {"role": "web"}),
        Member("b", bytes(15) + b"\1", 7947, {"role": "db"}, Status.FAILED, bytes(6)),
    )
    assert text == (
        "a 10.0.0.7 7946 10.0.0.7:7946 web alive\nb ::1 7947 [::1]:7947 db failed\nme me lb\n"
    )


@pytest.mark.parametrize(
    ("expression", "text"),
    [
        ("services.items | map(attribute='port') | list", "[80]"),
        ("services.keys | length, services.get | length, services._members", "(0, 0, [])"),
        ("services.items() | map('first') | list", "['items']"),
        ("services.get('items')[0].meta.values", "3"),
        ("members[0].tags.get, members[0].tags.get('get')", "('g', 'g')"),
        ("tags.items is defined, tags['keys'] is defined", "(False, False)"),
        ("tags.copy | default('none'), tags.items() | list", "('none', [('role', 'lb')])"),
        ("members | selectattr('tags.pop', 'defined') | list", "[]"),
        ("members[0].tags | tojson", '{"get": "g"}'),
    ],
)  # fmt: skip
def test_services_and_tags_may_be_named_like_methods(expression, text, render):
    items = Service(id="i", name="items", port=80, meta={"values": "3"})
    one = replace(member("a", 7, {"get": "g"}), services=(items,))
    assert render("{{ " + expression + " }}", one) == text


def test_the_encoding_of_a_template_changes_nothing_or_is_named(render, tmp_path):
    (tmp_path / "more").write_text("ü\r\n", "utf-16")
    assert render("\ufeffä{% include 'more' %}") == "äü\n"
    (tmp_path / "more").write_text("ü", "cp1252")
    with pytest.raises(RenderError, match="more: not UTF-8 text: line 1"):
        render("{% include 'more' %}")


def test_a_template_can_include_others_from_its_directory(render):
    assert render("{% include 'more' %}!", more="and more") == "and more!"
    with pytest.raises(RenderError, match="TemplateNotFound"):
        render("{% include '../../etc/passwd' %}")


@pytest.mark.parametrize(
    ("text", "line", "reason"),
    [
        ("a\n{% for %}", 2, "Expected"),
        ("a\nb\n{{ nothing }}", 3, "'nothing' is undefined"),
        ("a\n{{ me.tags.port }}", 2, "has no attribute 'port'"),
        ("a\n{{ 1 / 0 }}", 2, "ZeroDivisionError"),
        ("{{ 'x' | no_filter }}", 1, "no_filter"),
        ("a\n{{ me.__class__ }}", 2, "SecurityError"),
        ("a\n{{ ''.__class__.__mro__ }}", 2, "SecurityError"),
        ("a\n{{ me._replace(name='x') }}", 2, "SecurityError"),
        ("a\n{{ range(10 ** 9) | list }}", 2, "OverflowError"),
        ("{% include 'more' %}", 3, "'wrong' is undefined"),
    ],
)
def test_an_error_is_reported_with_file_and_line(render, text, line, reason):
    with pytest.raises(RenderError) as caught:
        render(text, more="1\n2\n{{ wrong }}")
    file = "more" if "include" in text else "t.j2"
    assert f"{file}:{line}: " in str(caught.value)
    assert reason in str(caught.value)


def test_a_missing_template_is_reported(tmp_path):
    with pytest.raises(RenderError, match=r"gone\.j2"):
        template.Template(str(tmp_path / "gone.j2")).render([], ME, None)


def test_control_characters_in_names_and_tags_are_replaced(render):
    evil = member(
        "n1\n    server evil", 7, {"a\nb": "1\r\n\x00\x1b\u2028\udc80", "c": "grü\u200cße"}
    )
    text = render("{{ members[0].name }}|{{ members[0].tags }}", evil)
    assert text == "n1_    server evil|{'a_b': '1______', 'c': 'grü\\u200cße'}"


def test_the_word_filter_replaces_separators(render):
    assert render("{{ 'web-1.x_y:8' | word }}") == "web-1.x_y:8"
    assert render("{{ 'a b#\"{};é' | word }} {{ '' | word }} {{ 7 | word }}") == "a_b______ _ 7"


def test_different_values_become_different_words(render):
    text = "{% for m in members %}{{ m.name | word }} {% endfor %}{{ members[1].name | word }}"
    found = render(text, *map(member, ("a b", "a_b", "a/b", "a_b_2", "x" * 300, "x" * 301)))
    assert found == "a_b a_b_2 a_b_3 a_b_2_2 " + f"{'x' * 100} {'x' * 100}_2 " + "a_b_2"


def test_each_render_numbers_its_words_from_the_start(render):
    constant = "{{ 'a b' | word }} {{ members[0].name | word }}"
    for _ in range(2):
        assert render(constant, member("a_b")) == "a_b a_b_2"


def test_a_missing_tag_is_skipped_only_with_get(render):
    members = member("with", 1, {"port": "80"}), member("without", 2, {})
    text = "{% for m in members if m.tags.get('port') is port %}{{ m.name }}{% endfor %}"
    assert render(text, *members) == "with"
    with pytest.raises(RenderError, match="prot"):
        render(text.replace("get('port')", "prot"), *members)


@pytest.mark.parametrize("port", ["99999", "0", "", "-1", "80x", " 80", "8080.0", "8" * 400, "٣"])
def test_a_template_can_leave_out_a_member_with_an_invalid_port(port, tmp_path, caplog):
    path = tmp_path / "t.j2"
    path.write_text("{% for m in members if m.tags.port is port %}{{ m.name }}{% endfor %}")
    prepared = template.Template(str(path))
    members = [member("good", 1, {"port": "65535"}), member("bad", 2, {"port": port})]
    for _ in range(2):
        assert prepared.render(members, ME, None) == b"good"
    assert caplog.messages == [f"{path}: leaving out 'bad': {port!r} is not a port (1 to 65535)"]


def test_the_size_of_the_output_is_limited(render):
    loop = "{% for number in range(10000) %}" + "x" * 10_000 + "{% endfor %}"
    with pytest.raises(RenderError, match="more than 16 Mi characters"):
        render(loop)


def test_the_time_to_render_is_limited(render, monkeypatch):
    seconds = count()
    clock = type("Clock", (), {"monotonic": staticmethod(lambda: float(next(seconds)))})
    monkeypatch.setattr(template, "time", clock)
    with pytest.raises(RenderError, match="longer than 10 s"):
        render("{% for a in range(100000) %}x{% endfor %}")


def test_the_file_follows_the_members(serf_cluster, tmp_path):
    one = Running(serf_cluster(1), tmp_path, "{{ members | map(attribute='name') | join(' ') }}")
    assert one.content == "n1"
    one.cluster.join("n2")
    one.cluster.run(0.5)
    assert one.content == "n1 n2"


def test_an_error_keeps_the_old_file_and_is_logged(serf_cluster, tmp_path):
    one = Running(serf_cluster(1), tmp_path, "good")
    one.path.write_text("line\n{{ wrong }}")
    one.cluster.join("n2")
    one.cluster.run(0.5)
    assert one.content == "good"
    assert f"{one.path}:2: UndefinedError: 'wrong' is undefined" in one.cluster.log


def test_a_change_of_the_template_is_noticed(serf_cluster, tmp_path):
    one = Running(serf_cluster(1), tmp_path, "old")
    one.path.write_text("newer")
    one.cluster.run(template.POLL_INTERVAL + 0.5)
    assert one.content == "newer"
    one.path.unlink()
    one.cluster.run(template.POLL_INTERVAL + 0.5)
    assert one.content == "newer"
    one.path.write_text("newest")
    one.cluster.run(template.POLL_INTERVAL + 0.5)
    assert one.content == "newest"


def test_new_settings_take_effect_immediately(serf_cluster, tmp_path):
    reloads = tmp_path / "reloads"
    one = Running(serf_cluster(1), tmp_path, "old", reload=f"echo >> {reloads}")
    (tmp_path / "other.j2").write_text("other")
    one.cluster.reload(**one.table | {"template": tmp_path / "other.j2"})
    assert (one.content, reloads.read_text()) == ("other", "\n\n")
    (tmp_path / "other.j2").write_text("changed")
    one.cluster.run(template.POLL_INTERVAL + 0.5)
    assert one.content == "changed"


def test_the_plugin_can_be_loaded_under_several_names(tmp_path):
    tables = {
        name: {
            "plugin": "template",
            "template": str(tmp_path / name),
            "target": str(tmp_path / f"{name}.out"),
            "check": "nginx -t -c {}",
            "reload": ["nginx", "-s", "reload"],
            "wait": "1s",
            "tags": {"role": "web"},
            "statuses": ["alive", "failed"],
        }
        for name in ("web", "api")
    }
    loaded = built(tables)
    assert [each.name for each in loaded] == ["web", "api"]
    settings: Any = loaded[0].settings
    assert (settings.wait, settings.reload) == (Seconds(1), ("nginx", "-s", "reload"))


@pytest.mark.parametrize(
    ("table", "error"),
    [
        ({"target": "/x"}, "missing key 'template'"),
        ({"target": "/x", "template": "t"}, "template is 't', expected an absolute path"),
        ({"target": "x", "template": "/t"}, "target is 'x', expected an absolute path"),
        ({"target": "/x", "template": "/t", "statuses": ["dead"]}, "statuses"),
        ({"target": "/x", "template": "/t", "statuses": []}, "statuses"),
        ({"target": "/x", "template": "/t", "relaod": ""}, "did you mean 'reload'?"),
    ],
)
def test_invalid_settings_are_reported_before_the_plugin_starts(table, error):
    with pytest.raises(ConfigError) as caught:
        built({"template": table})
    assert error in str(caught.value)


def test_without_jinja2_the_error_says_what_to_install(tmp_path, monkeypatch):
    shutil.copy(Path(bundled_plugins()) / "template.py", tmp_path)
    monkeypatch.setitem(sys.modules, "jinja2", None)
    table = {"template": {"target": "/x", "template": "/t"}}
    with pytest.raises(ConfigError, match=r"install .*jinja2"):
        built(table, bundled=tmp_path)


@pytest.mark.parametrize("path", EXAMPLES, ids=[path.stem for path in EXAMPLES])
def test_the_examples_render(path):
    members = [
        member("web 1", 7, {"port": "8081"}),
        member("web_1", 8, {"port": "99999"}),
        member("web/1", 9, {"port": "no"}),
        Member("web_1", bytes(15) + b"\1", 7946, {}, Status.ALIVE, bytes(6)),
    ]
    text = template.Template(str(path)).render(members, ME, None).decode()
    assert "10.0.0.7:8081 " in text
    assert "[::1]:8080 " in text
    assert "10.0.0.8" not in text
    assert "10.0.0.9" not in text
    assert text.count("web_1 ") + text.count("web_1\n") == 1
    assert "web_1_2" in text


@pytest.mark.parametrize("path", EXAMPLES, ids=[path.stem for path in EXAMPLES])
def test_the_examples_show_a_digest_only_with_verify(serf_cluster, tmp_path, path):
    cluster, target = serf_cluster(1), tmp_path / "file"
    cluster.load("template", template=path, target=target)
    cluster.run(1)
    assert "digest" not in target.read_text()
    cluster.reload(template=path, target=target, verify=["cat", str(target)])
    cluster.run(15)
    (digits,) = re.findall(r"serfd-digest-(\w+)", target.read_text())
    assert digits != "0" * 16
    assert cluster.problems() == []


def test_one_instance_shares_its_members_word_and_labels_stay_unique(render):
    host = replace(member("a", 2, {}), services=tuple(Service(id=n, name=n, port=1) for n in "xy"))
    labels = "{% for each in (services.x + services.y) | backends %} {{ each.label }}{% endfor %}"
    assert render("{{ members[0].name | word }}" + labels, host) == "a a a_2"


@pytest.mark.parametrize(
    ("healths", "weights", "backends"),
    [
        (("passing", "passing"), "10 20 ", "10 20 "),
        (("warning", "passing"), "20 ", "20 "),
        (("warning", "warning"), "10 20 ", "1 1 "),
        (("warning", "critical"), "10 ", "1 "),
    ],
)
def test_no_weight_is_0(render, healths, weights, backends):
    services = tuple(
        Service(id=f"w{n}", name="web", port=n, weight=10 * n, warning_weight=0, health=health)
        for n, health in enumerate(healths, start=1)
    )
    host = replace(member("a", 2, {}), services=services)
    text = "{% for each in services.web FILTER %}{{ each.weight }} {% endfor %}"
    assert render(text.replace("FILTER", ""), host) == weights
    assert render(text.replace("FILTER", "| backends"), host) == backends


@pytest.mark.parametrize(
    ("expression", "unset", "given"),
    [
        ('service | default("web")', "web", "api"),
        ('service | d(default_value="web", boolean=true)', "web", "api"),
        ('service if service is defined else "web"', "web", "api"),
        ("service is undefined", "True", "False"),
        ('service or "web"', "web", "api"),
        ('"<" + service | upper + ">"', "<>", "<API>"),
        ('(service == "", services[service])', "(True, [])", "(False, [])"),
        ('("" | default(1), "" | default(2, true), other | d(3))', "('', 2, 3)", "('', 2, 3)"),
    ],
)
def test_a_service_that_is_not_set_is_empty_and_undefined(tmp_path, expression, unset, given):
    (path := tmp_path / "t.j2").write_text(f"{{{{ {expression} }}}}")
    for service, expected in (("", unset), ("api", given)):
        assert (
            template.Template(str(path), service=service).render([], ME, None) == expected.encode()
        )


@pytest.mark.parametrize(
    ("content", "fault"),
    [
        (b"{{ members | length }} {{ unknown }}", None),
        (None, ": there is no such file"),
        (b"\n{% for each in members %}", ":2: Unexpected end of template"),
        (b"{{ members | lenght }}", ":1: No filter named 'lenght'"),
        (b"caf\xe9", ": "),
    ],
)
def test_building_the_plugin_warns_of_a_template_that_can_never_be_rendered(
    serf_cluster, tmp_path, content, fault
):
    path, target = tmp_path / "t.j2", tmp_path / "out"
    if content is not None:
        path.write_bytes(content)
    cluster = serf_cluster(1)
    cluster.load("template", template=path, target=target)
    warnings = [line for line in cluster.log.splitlines() if "cannot be rendered" in line]
    assert len(warnings) == (fault is not None)
    for line in warnings:
        assert line.startswith(f"WARNING serfd.plugins.template: {target} cannot be rendered: ")
        assert f"{path}{fault}" in line


def test_an_instance_that_is_no_backend_is_a_problem_until_it_is_mended(serf_cluster, tmp_path):
    template, target = tmp_path / "list.j2", tmp_path / "list"
    template.write_text("{% for it in services[service] | backends %}{{ it.label }} {% endfor %}")
    cluster = serf_cluster(1)
    agent = cluster.load("template", template=template, target=target, service="web").agent
    _ = agent.registry.register("a", {"name": "web", "port": 80})
    _ = agent.registry.register("b", {"name": "web"})
    cluster.run(6)
    assert target.read_text() == "n1:a "
    causes = [each.cause for each in agent.problems()]
    assert causes == [f"{template} leaves out 'b' on 'n1': it has no port"]
    _ = agent.registry.register("b", {"name": "web", "port": 81})
    cluster.run(6)
    assert (target.read_text(), agent.problems()) == ("n1:a n1:b ", [])


@pytest.mark.parametrize(
    "fields",
    [{"id": "a\nb"}, {"address": "a\nb"}, {"tags": ("a\nb",)}, {"meta": {"a\nb": ""}},
     {"meta": {"key": "a\nb"}}],
)  # fmt: skip
def test_each_text_of_an_instance_stays_in_its_line(render, fields):
    service = Service(**{"id": "web", "name": "web", "port": 80, **fields})
    text = render(
        "{% for it in services.web %}{{ it.id }} {{ it.host }} {{ it.address }} "
        "{{ it.tags | join }} {{ it.meta | join }} {{ it.meta.values() | join }}{% endfor %}",
        replace(member("a", 7, {}), services=(service,)),
    )
    assert "a_b" in text
    assert "\n" not in text


def serving(name: str, number: int, *services: Service) -> Member:
    return replace(member(name, number, {}), services=services)


WEB = Service(id="web", name="web", port=80, tags=("a",), meta={"k": "v"})


@pytest.mark.parametrize(
    "changed",
    [
        serving("a", 2, replace(WEB, port=81)),
        serving("a", 2, replace(WEB, health="critical")),
        serving("a", 2, WEB, replace(WEB, id="other", health="critical")),
        serving("a", 3, WEB),
        replace(serving("a", 2, WEB), tags={"health": "warning"}),
        serving("a", 2),
    ],
    ids=["port", "health", "sibling", "address", "tags", "gone"],
)
def test_a_later_rendering_shows_each_change_of_an_instance(render, tmp_path, changed):
    text = "{{ services.web | backends }}"
    before, expected = render(text, serving("a", 2, WEB)), render(text, changed)
    prepared = template.Template(str(tmp_path / "t.j2"))
    assert prepared.render([serving("a", 2, WEB)], ME, None).decode() == before
    assert prepared.render([changed], ME, None).decode() == expected != before


def test_what_a_template_changes_in_an_instance_is_gone_at_the_next_look(tmp_path):
    path = tmp_path / "t.j2"
    path.write_text(
        "{% set it = services.web[0] %}"
        "{% set _ = it.tags.append('b'), it.meta.clear(), it.update(port=1) %}"
        "{% set it = services.web[0] %}"
        "{{ it.tags }} {{ it.meta }} {{ it.port }} {{ it.member.tags }}"
        "{% set _ = it.member.tags.update(x='y') %}"
    )
    prepared, members = template.Template(str(path)), [serving("a", 2, WEB)]
    for _ in range(2):
        assert prepared.render(members, ME, None) == b"['a'] {'k': 'v'} 80 {}"


def test_an_unchanged_service_is_kept_for_as_long_as_each_rendering_reads_it():
    originals = template.Originals()

    def read():
        originals.begin()
        return originals.of("web", [Instance(serving("a", 2, WEB), WEB)])

    first = read()
    assert read() is first
    originals.begin()
    assert read() is not first
