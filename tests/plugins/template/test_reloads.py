"""The plugin `template` follows its templates on disk, and only a change renders them again."""

import os

import pytest

from tests.plugins.template.template_host import Running, template


def reload_daemon(cluster):
    cluster.reload("template")
    cluster.run(2)


def test_a_reload_finds_an_edit_of_an_included_template(serf_cluster, tmp_path):
    (tmp_path / "rules.j2").write_text("old")
    file = Running(serf_cluster(1), tmp_path, '{% include "rules.j2" %}')
    file.cluster.run(2)
    (tmp_path / "rules.j2").write_text("newer")
    reload_daemon(file.cluster)
    assert file.content == "newer"


def test_a_reload_without_an_edit_leaves_the_file_alone(serf_cluster, tmp_path):
    (tmp_path / "rules.j2").write_text("rule")
    file = Running(serf_cluster(1), tmp_path, '{% include "rules.j2" %}')
    file.cluster.run(2)
    renderings = []
    file.cluster.plugin("template").file.on_rendered = lambda: renderings.append(file.content)
    reload_daemon(file.cluster)
    assert renderings == []


@pytest.mark.parametrize("by_link", [False, True])
def test_a_template_that_is_replaced_with_the_same_date_is_read_again(
    serf_cluster, tmp_path, by_link
):
    file = Running(serf_cluster(1), tmp_path, "one")
    file.cluster.run(2)
    date = file.path.stat().st_mtime_ns
    (successor := tmp_path / "next.j2").write_text("two")
    os.utime(successor, ns=(date, date))
    if by_link:  # as Nix does
        (link := tmp_path / "link.j2").symlink_to(successor)
        successor = link
    successor.replace(file.path)
    file.cluster.run(template.POLL_INTERVAL + 2)
    assert file.content == "two"
