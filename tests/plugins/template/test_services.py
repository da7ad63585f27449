"""The plugin `template` with several services, and with one that `service` does not name."""

import pytest

from serfd.base.errors import ConfigError
from tests.features.services.drain.conftest import site
from tests.plugins.agents import built
from tests.plugins.template.template_host import ME, Running, template
from tests.plugins.values import member

__all__ = ["site"]

BOTH = (
    "{% for it in services.web %}web@{{ it.member.name }} {% endfor %}"
    "{% for it in services.blog %}blog@{{ it.member.name }} {% endfor %}"
)


@pytest.fixture
def hosts(site):
    """n1 and n2 have `web` and `blog`, and n3 has only `blog`."""
    hosts = site(size=3, webs=3)
    for name in hosts.cluster.names:
        hosts.register(name, "blog")
    hosts.agent("n3").registry.deregister("web")
    hosts.cluster.run(2)
    return hosts


def warnings(hosts):
    return [each for each in hosts.agent("n1").problems() if each.kind == "file"]


@pytest.mark.slow
def test_each_service_of_a_list_is_drained_by_itself_and_waits_for_the_file(hosts, tmp_path):
    file = Running(hosts.cluster, tmp_path, BOTH, service=["web", "Blog"], wait="3s")
    hosts.cluster.run(5)
    assert file.content.split() == ["web@n1", "web@n2", "blog@n1", "blog@n2", "blog@n3"]
    assert "n1" in hosts.drain("n2", "web").result().confirmed
    assert file.content.split() == ["web@n1", "blog@n1", "blog@n2", "blog@n3"]
    assert "n1" in hosts.drain("n3", "blog").result().confirmed
    assert file.content.split() == ["web@n1", "blog@n1", "blog@n2"]
    assert warnings(hosts) == []


@pytest.mark.slow
def test_an_unnamed_service_is_a_warning_until_the_setting_names_it(hosts, tmp_path):
    file = Running(hosts.cluster, tmp_path, BOTH, service="web")
    hosts.cluster.run(1)
    (warning,) = warnings(hosts)
    assert (warning.severity, warning.remedy) == ("warning", 'set service = ["web", "blog"]')
    assert "uses 'blog'" in hosts.cluster.log
    hosts.cluster.reload("template", **{**file.table, "service": ["web", "blog"]})
    hosts.cluster.run(1)
    assert (warnings(hosts), file.content.split()[-1]) == ([], "blog@n3")
    assert "n1" in hosts.drain("n3", "blog").result().confirmed


@pytest.mark.parametrize(
    ("content", "is_outdated"),
    [("backend web\n", False), ("backend web\nserver n7\n", True), ("a package's own\n", True)],
)
def test_a_placeholder_from_the_template_is_no_outdated_list(
    serf_cluster, tmp_path, content, is_outdated
):
    cluster = serf_cluster(1)
    (tmp_path / "out").write_text(content)
    text = "backend web\n{% for it in services.web %}\nserver {{ it.member.name }}\n{% endfor %}\n"
    file = Running(cluster, tmp_path, text, service="web")
    cluster.run(3)
    causes = [each.cause for each in cluster.problems()]
    assert (file.content, "outdated list" in str(causes)) == (content, is_outdated)


@pytest.mark.parametrize(
    ("text", "service", "is_in_source", "is_in_rendering"),
    [
        ("services.blog", "web", True, True),
        ("services['blog']", ["web", "shop"], True, True),
        ("services.get('blog')", "web", False, True),
        ("services['bl' ~ 'og']", "web", False, True),
        ("'blog' in services", "web", False, True),
        ("services.blog", "", False, False),
        ("services.WEB, services[service], services.get('web')", "Web", False, False),
        ("services.items() | list", "web", False, False),
    ],
)
def test_which_uses_get_the_warning(tmp_path, text, service, is_in_source, is_in_rendering):
    (path := tmp_path / "t.j2").write_text("{{ " + text + " }}")
    made = template.Template(str(path), service=service)
    made.render([member("a", 7, {"role": "web"})], ME, None)
    assert (bool(made.unnamed_in_source()), bool(made.unnamed)) == (is_in_source, is_in_rendering)


def test_service_is_the_first_name_of_the_list(tmp_path):
    (path := tmp_path / "t.j2").write_text("{{ service }} {{ service_names }}")
    made = template.Template(str(path), service=("web", "blog"))
    assert made.render([], ME, None) == b"web ['web', 'blog']"


@pytest.mark.parametrize("service", [[], ["web", ""]])
def test_a_list_needs_names(service):
    with pytest.raises(ConfigError, match="expected one or more names"):
        built({"template": {"template": "/t.j2", "target": "/out", "service": service}})
