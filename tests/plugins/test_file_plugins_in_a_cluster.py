"""The bundled plugins that write files from the members, in a simulated cluster."""

import json

import pytest

SETTLED = 60.0
"""Seconds, longer than any of these plugins waits before it writes."""


def test_hosts_can_list_only_the_members_that_are_alive(serf_cluster, tmp_path):
    target = tmp_path / "hosts"
    target.write_text("127.0.0.1 localhost\n")
    cluster = serf_cluster(4)
    cluster.load("hosts", target=target, statuses=["alive"])
    cluster.fail("n3")
    cluster.run(SETTLED)
    lines = target.read_text().splitlines()
    assert lines[0] == "127.0.0.1 localhost"
    named = {line.split()[1] for line in lines[1:] if not line.startswith("#")}
    assert named == {"n1", "n2", "n4"}


@pytest.mark.parametrize("own_process", [False, True])
def test_the_kit_waits_until_a_file_is_written_and_reloaded(serf_cluster, tmp_path, own_process):
    target, copy = tmp_path / "hosts", tmp_path / "copy"
    cluster = serf_cluster(2)
    reload = ["cp", str(target), str(copy)]
    cluster.load("hosts", target=target, wait="5s", reload=reload, own_process=own_process)
    assert "n2" in copy.read_text()
    cluster.join("n9")
    assert "n9" in copy.read_text()


def test_the_kit_waits_neither_for_retries_nor_for_a_long_wait(serf_cluster, tmp_path):
    target = tmp_path / "hosts"
    cluster = serf_cluster(2)
    with cluster.errors_allowed():
        cluster.load("hosts", target=target, wait="1h", wait_max="1h", reload=["false"])
        cluster.join("n9")
    assert cluster.now < 30


def test_prometheus_sd_adds_new_members_with_their_ports(serf_cluster, tmp_path):
    target = tmp_path / "targets.json"
    cluster = serf_cluster(2)
    cluster.load("prometheus_sd", target=target, port=9100, port_tag="metrics")
    cluster.join("n3", tags={"metrics": "9200"})
    cluster.run(SETTLED)
    found = {name for group in json.loads(target.read_text()) for name in group["targets"]}
    assert found == {"10.0.0.1:9100", "10.0.0.2:9100", "[fd00::3]:9200"}


@pytest.mark.slow
def test_a_template_is_rendered_again_and_the_program_reloaded(serf_cluster, tmp_path):
    template, target, reloads = (tmp_path / name for name in ("backends.j2", "backends", "reloads"))
    template.write_text("{% for m in members %}{{ m.name }}={{ m.address }}\n{% endfor %}")
    cluster = serf_cluster(3)
    cluster.load(
        "template", "haproxy",
        template=template, target=target, reload=["sh", "-c", f"echo again >> {reloads}"],
    )  # fmt: skip
    cluster.run(SETTLED)
    assert target.read_text().startswith("n1=10.0.0.1:7946\nn2=")
    cluster.leave("n2")
    cluster.run(SETTLED)
    assert [line.partition("=")[0] for line in target.read_text().splitlines()] == ["n1", "n3"]
    assert reloads.read_text() == "again\nagain\n"
    template.write_text("{{ members | length }}")
    cluster.run(SETTLED)
    assert target.read_text() == "2"
