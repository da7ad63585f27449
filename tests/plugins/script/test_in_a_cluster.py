"""The bundled plugin `script` with real scripts, in a simulated cluster."""

import pytest

from tests.plugin_host.dead_letters.operating import Operator


@pytest.fixture
def output(tmp_path):
    """The file that the scripts write to."""
    return tmp_path / "output"


def test_a_script_runs_for_joins_failures_and_leaves(serf_cluster, output):
    cluster = serf_cluster(5)
    script = f'(echo "$SERF_EVENT"; cat) >> {output}'
    cluster.load("script", handlers=[f"member-join,member-failed,member-leave={script}"])
    assert output.read_text().split().count("member-join") == 1  # for the members so far
    output.unlink()
    cluster.join("n6", tags={"role": "db"})
    cluster.fail("n3")
    cluster.leave("n4")
    assert output.read_text().splitlines() == [
        "member-join", "n6\tfd00::6\tdb\trole=db",
        "member-failed", "n3\tfd00::3\t\t",
        "member-leave", "n4\t10.0.0.4\t\t",
    ]  # fmt: skip


def test_a_script_receives_only_its_user_events_in_order(serf_cluster, output):
    cluster = serf_cluster(3)
    cluster.update_tags("n1", role="web")
    line = '$SERF_USER_EVENT $SERF_SELF_NAME $SERF_SELF_ROLE $SERF_TAG_ROLE $(cat)"'
    cluster.load("script", handlers=[f'user:deploy=echo "{line} >> {output}'])
    for name, version in (("deploy", "1"), ("other", "2"), ("deploy", "3"), ("deploy", "4")):
        cluster.user_event(name, version)
    assert output.read_text().splitlines() == [f"deploy n1 web web {n}" for n in (1, 3, 4)]


def test_a_script_answers_queries_unless_it_fails(serf_cluster):
    cluster = serf_cluster(3)
    cluster.load("script", handlers=["query:load=rev", "query:fails=echo no; exit 1"])
    assert cluster.query("load", "abc") == {"n1": b"cba\n"}
    assert cluster.query("fails") == {}
    assert cluster.query("other") == {}
    assert "Error invoking script 'echo no; exit 1': exit status 1" in cluster.log


def test_event_handlers_run_for_the_joins_at_a_start(serf_cluster, output):
    handlers = [f"member-join=cut -f1 >> {output}"]
    cluster = serf_cluster(3, event_handlers=handlers)
    assert output.read_text().split() == ["n1", "n2", "n3"]
    cluster.restart("n1")
    assert sorted(output.read_text().split()) == sorted(["n1", "n2", "n3"] * 2)


@pytest.mark.slow
def test_a_script_that_takes_too_long_is_ended(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load("script", handlers=["user=sleep 600"], timeout="100ms")
    cluster.user_event("deploy")
    assert "Error invoking script 'sleep 600': ended after 0.1s" in cluster.log


def test_too_long_an_answer_of_a_script_is_an_error(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load("script", handlers=["query=seq 1000"])
    assert cluster.query("numbers") == {}
    assert "script 'seq 1000': " in cluster.stats().last_error


@pytest.mark.parametrize("own_process", [False, True])
def test_service_updated_runs_for_a_new_port_or_tag_and_for_nothing_else(
    serf_cluster, output, own_process
):
    cluster = serf_cluster(2)
    script = f'echo "$SERF_EVENT" $(cut -f4,6,9) >> {output}'
    handlers = [f"service-changed,service-updated={script}", f"*=echo $SERF_EVENT >> {output}.all"]
    cluster.load("script", handlers=handlers, own_process=own_process)
    cluster.set_service("n2", "db", port=1)
    cluster.set_service("n2", "db", port=2)
    cluster.update_tags("n2", rack="7")
    cluster.set_service("n2", "db", "warning")
    cluster.set_service("n2", "db", "warning", port=2, tags=["primary", "eu"])
    cluster.set_service("n2", "db", None)
    assert output.read_text().splitlines() == [
        "service-changed 10.0.0.2:1 passing",
        "service-updated 10.0.0.2:2 passing none",
        "service-changed 10.0.0.2:2 warning",
        "service-updated 10.0.0.2:2 warning primary,eu",
        "service-changed 10.0.0.2:2 none",
    ]
    assert "service" not in output.with_suffix(".all").read_text()


@pytest.mark.parametrize("own_process", [False, True])
def test_an_update_follows_the_last_event_that_waits(serf_cluster, output, own_process):
    cluster = serf_cluster(2)
    handler = f"user,service-updated=echo $SERF_EVENT >> {output}"
    cluster.load("script", handlers=[handler], own_process=own_process)
    cluster.set_service("n2", "db", port=1)
    with cluster.hold():
        for name in "abc":
            cluster.user_event(name, coalesce=False)
        cluster.set_service("n2", "db", port=2)
    assert output.read_text().split() == ["user"] * 3 + ["service-updated"]


def test_an_update_keeps_its_place_among_the_changes_that_wait(serf_cluster, output):
    cluster = serf_cluster(2)
    cluster.load("script", handlers=[f"service-changed,service-updated=cut -f4,6 >> {output}"])
    with cluster.hold():
        cluster.set_service("n2", "db", port=1)
        cluster.set_service("n2", "db", port=2)
        cluster.set_service("n2", "db", None)
    assert output.read_text().split() == [
        "10.0.0.2:1", "passing", "10.0.0.2:2", "passing", "10.0.0.2:2", "none",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("order", "edited", "again", "is_listed"),
    [("ABC", "B", ["B"], False), ("BAC", "AB", [], True), ("AB", "AB", [], True)],
)
def test_a_retry_repeats_no_success_whose_handler_was_edited(
    serf_cluster, output, order, edited, again, is_listed
):
    cluster = serf_cluster(1)
    op = Operator(cluster, "script")
    line = f"user:deploy=echo {{0}} >> {output}; echo no >&2; [ {{0}} != {{1}} ]"
    cluster.load("script", handlers=[line.format(name, "B") for name in "ABC"])
    with cluster.errors_allowed():
        op.send("v1")
        lines = [line.format(name, "none" if name in edited else "B") for name in order]
        cluster.reload("script", handlers=lines)
        op.retry("all")
        cluster.settle()
    assert output.read_text().split() == [*"ABC", *again]
    assert any(row["state"] == "failed" for row in op.listing()["Deliveries"]) == is_listed
