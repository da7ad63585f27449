import logging
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from serfd.base.errors import ConfigError
from serfd.events import Member, Status
from serfd.hooks import RenderError
from tests.plugins.agents import built
from tests.plugins.values import bundled, member

hosts = bundled("hosts")
ME = member("me", 1)
LOG = logging.getLogger("serfd.plugins.hosts")


def block(domain: str = "", *, name: str = "hosts", allow_empty: bool = False):
    return hosts.Block(name, domain, allow_empty=allow_empty, log=LOG)


def new_content(old: str | None, *members: Member, domain: str = "") -> str:
    before = None if old is None else old.encode()
    content: bytes = block(domain)(members, ME, before)
    return content.decode()


def lines(*members: Member, domain: str = "", old: str = "") -> list[str]:
    return new_content(old, *members, domain=domain).removeprefix(old).splitlines()[1:-1]


def test_each_member_has_a_line_with_its_name_with_and_without_the_domain():
    assert new_content(None, member("web1", 7), domain="cluster.local") == (
        "# BEGIN serfd hosts\n10.0.0.7 web1.cluster.local web1\n# END serfd hosts\n"
    )


def test_without_a_domain_the_line_has_only_the_name():
    six = Member("web2", bytes(15) + b"\7", 7946, {}, Status.ALIVE, bytes(6))
    assert lines(member("web1", 7), six) == ["10.0.0.7 web1", "::7 web2"]


@pytest.mark.parametrize("domain", ["", "cluster.local"])
@pytest.mark.parametrize("name", ["github.com", "localhost.localdomain", "10.0.0.1", "a.b.c"])
def test_a_name_with_a_dot_is_written_only_with_the_domain(name, domain, caplog):
    found = lines(member("web", 1), member(name, 6), domain=domain)
    if domain:
        assert found == [
            "10.0.0.1 web.cluster.local web", f"10.0.0.6 {name}.cluster.local"
        ]  # fmt: skip
    else:
        assert found == ["10.0.0.1 web"]
        assert f"leaving out {name!r}, which has a dot but is not in the domain" in caplog.text


@pytest.mark.parametrize(
    ("name", "written"),
    [
        ("web1.eu.example.org", "web1.eu.example.org web1"),
        ("web1.EU.example.org", "web1.EU.example.org web1"),
        ("web1", "web1.eu.example.org web1"),
        ("web1.rack2", "web1.rack2.eu.example.org"),
        ("a.b.eu.example.org", "a.b.eu.example.org"),
        ("eu.example.org", "eu.example.org.eu.example.org"),
    ],
)
def test_the_domain_is_not_added_to_a_name_that_has_it(name, written):
    assert lines(member(name), domain="eu.example.org") == [f"10.0.0.7 {written}"]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("", "[]"),
        ("127.0.0.1 localhost\n", "127.0.0.1 localhost\n[]"),
        # The last line gets a newline before the block.
        ("127.0.0.1 localhost", "127.0.0.1 localhost\n[]"),
        ("a\n# BEGIN serfd hosts\n1.1.1.1 old\n# END serfd hosts\nb", "a\n[]b"),
        ("# BEGIN serfd hosts\n# END serfd hosts", "[]"),
        ("\n# BEGIN serfd hosts  \r\nx\n# END serfd hosts\n\n\n", "\n[]\n\n"),
        # A block of another plugin.
        ("# BEGIN serfd other\n# END serfd other\n", "# BEGIN serfd other\n# END serfd other\n[]"),
        ("\ufeff# grüße\r\n\tx  y\r", "\ufeff# grüße\r\n\tx  y\r\n[]"),
    ],
)
def test_everything_outside_the_block_is_unchanged(old, new):
    own = "# BEGIN serfd hosts\n10.0.0.7 n1\n# END serfd hosts\n"
    assert new_content(old, member("n1")) == new.replace("[]", own)


@given(
    st.binary().filter(lambda text: b"serfd" not in text),
    st.binary().filter(lambda text: b"serfd" not in text),
)
def test_the_bytes_around_the_block_are_kept_and_a_second_run_changes_nothing(before, after):
    old = before + b"\n# BEGIN serfd hosts\n1.1.1.1 old\n# END serfd hosts\n" + after
    new = block()([member("unheard-of")], ME, old)
    own = b"\n# BEGIN serfd hosts\n10.0.0.7 unheard-of\n# END serfd hosts\n"
    assert new == before + own + after
    assert block()([member("unheard-of")], ME, new) == new


@pytest.mark.parametrize(
    ("old", "error"),
    [
        ("x\n# BEGIN serfd hosts\ny\n", "found '# BEGIN serfd hosts' in line 2;"),
        ("# END serfd hosts\n", "found '# END serfd hosts' in line 1;"),
        ("# END serfd hosts\n# BEGIN serfd hosts\n", "line 1, '# BEGIN serfd hosts' in line 2;"),
        ("# BEGIN serfd hosts\n# BEGIN serfd hosts\n# END serfd hosts\n", "in line 3;"),
        ("# BEGIN serfd hosts\n# END serfd hosts\n" * 2, "in line 4;"),
    ],
)
def test_unpaired_marks_are_reported(old, error):
    with pytest.raises(RenderError) as caught:
        new_content(old, member("n1"))
    assert error in str(caught.value)


@pytest.mark.parametrize(
    "name",
    [
        "a b",
        "a_b",
        "-a",
        "a-",
        "a..b",
        ".a",
        "",
        "a\nb",
        "#",
        "ä",
        "a" * 64,
        "a." * 130 + "a",
        "\udc80",
    ],
)
def test_an_invalid_host_name_is_left_out_and_logged_once(name, caplog):
    one = block("cluster.local")
    for _ in range(3):
        text = one([member("web"), member(name)], ME, None)
        assert text.splitlines()[1:-1] == [b"10.0.0.7 web.cluster.local web"]
    assert caplog.text.count("which is not a host name") == 1
    # If the member disappears and returns, it is logged again.
    one([member("web")], ME, None)
    one([member("web"), member(name)], ME, None)
    assert caplog.text.count("leaving out") == 2


def test_a_member_with_an_invalid_address_is_left_out():
    strange = Member("n1", b"abc", 7946, {}, Status.ALIVE, bytes(6))
    assert lines(strange, member("n2")) == ["10.0.0.7 n2"]


def test_a_name_of_two_members_belongs_to_the_first(caplog):
    assert lines(member("Web", 1), member("web", 2), domain="x") == ["10.0.0.1 Web.x Web"]
    assert "leaving out 'web', which is already in the file" in caplog.text


def test_a_name_outside_the_block_is_not_used_again(caplog):
    old = "127.0.0.1 localhost db.x # web\n"
    found = lines(member("localhost"), member("db"), member("web"), domain="x", old=old)
    assert found == ["10.0.0.7 localhost.x", "10.0.0.7 db", "10.0.0.7 web.x web"]
    assert "'localhost', which is already in the file" in caplog.text


def test_the_last_other_member_is_dropped_although_this_host_has_its_own_line():
    old = new_content("127.0.1.1 me\n", ME, member("db"))
    assert new_content(old, ME) == "127.0.1.1 me\n# BEGIN serfd hosts\n# END serfd hosts\n"


def test_an_empty_block_is_written_only_with_allow_empty():
    with pytest.raises(RenderError, match="no member has a usable host name"):
        new_content("", member("_"))
    text = block(allow_empty=True)([member("_")], ME, b"x\n")
    assert text == b"x\n# BEGIN serfd hosts\n# END serfd hosts\n"


def test_the_file_follows_the_members_under_the_plugins_name(serf_cluster, tmp_path):
    target = tmp_path / "hosts"
    target.write_text("127.0.0.1 localhost\n")
    cluster = serf_cluster(1)
    cluster.load("hosts", "inner", target=target, domain="c")
    before = "127.0.0.1 localhost\n# BEGIN serfd inner\n10.0.0.1 n1.c n1\n"
    assert target.read_text() == before + "# END serfd inner\n"
    cluster.join("n2")
    cluster.run(0.5)
    assert target.read_text() == before + "10.0.0.2 n2.c n2\n# END serfd inner\n"
    cluster.reload(target=target)
    assert "10.0.0.1 n1\n10.0.0.2 n2\n" in target.read_text()


def test_two_hosts_plugins_can_share_a_file(serf_cluster, tmp_path):
    target = tmp_path / "hosts"
    cluster = serf_cluster(1)
    cluster.join("db", tags={"role": "db"})
    for name, tags in (("all", {}), ("dbs", {"role": "db"})):
        cluster.load("hosts", name, target=target, domain=name, tags=tags)
    assert target.read_text() == (
        "# BEGIN serfd all\n10.0.0.2 db.all db\n10.0.0.1 n1.all n1\n# END serfd all\n"
        "# BEGIN serfd dbs\n10.0.0.2 db.dbs\n# END serfd dbs\n"
    )


def test_all_settings_have_defaults_and_the_domain_is_checked():
    (loaded,) = built({"hosts": {}})
    settings: Any = loaded.settings
    assert settings.target == "/etc/hosts"
    with pytest.raises(ConfigError, match="domain is 'a b'"):
        built({"hosts": {"domain": "a b"}})


@pytest.mark.slow
def test_a_member_that_needs_repair_keeps_its_name(serf_cluster, tmp_path):
    cluster = serf_cluster(3)
    cluster.load("hosts", target=str(tmp_path / "hosts"))
    cluster.update_tags("n2", health="maint")
    cluster.update_tags("n3", health="critical")
    cluster.run(5)
    lines = (tmp_path / "hosts").read_text().splitlines()[1:-1]
    assert [line.split()[-1] for line in lines] == ["n1", "n2", "n3"]
