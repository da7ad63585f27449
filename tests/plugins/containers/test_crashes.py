"""A container that ends without being stopped stays as a critical instance."""

import pytest

from plugins.containers.crashes import REPLACEMENT, STEADY
from serfd.protocol.wire.service_messages import decode_tag
from serfd.protocol.wire.service_rows import INSTANCES_MAX
from tests.plugins.containers.conftest import Host
from tests.plugins.containers.mock_engine import SOCKET

WEB = {"serfd.service": "web"}
DOWN = {"web-1": "critical"}
SERVED = {"web-1": "passing"}


@pytest.fixture(params=["docker", "podman 4", "podman 5"])
def either(request, host, engine):
    """Each engine, with one container that runs."""
    if request.param == "docker":
        host.use_docker()
    engine.is_podman_5 = request.param == "podman 5"
    engine.run("web-1", WEB, policy="unless-stopped")
    assert host.health(after=3) == SERVED


def reasons(host):
    return [each.partition("the container ")[2] for each in host.problems("check")]


def restart(host, meanwhile=lambda: None, *, is_reboot=False):
    host.cluster.fail("n1")
    host.engine.connections.clear()
    host.cluster.run(1)
    meanwhile()
    if is_reboot:
        host.engine.boots += 1
        if host.engine.is_docker:
            host.engine.past.clear()
    host.cluster.run(90)
    host.cluster.restart("n1")
    host.cluster.run(35)


@pytest.mark.parametrize("remedy", ["start", "remove"])
@pytest.mark.parametrize(
    ("how", "why"),
    [({"status": 3}, "exit status 3"), ({"status": 137, "is_oom": True}, "out of memory")],
)
def test_it_is_critical_with_the_reason_until_it_runs_or_is_removed(
    host, engine, either, how, why, remedy
):
    engine.end("web-1", **how)
    (instance,) = host.instances(after=3).values()
    assert (instance.health, instance.has_ended, instance.port, instance.meta) == (
        "critical",
        True,
        8080,
        {},
    )
    assert reasons(host) == [f"has ended ({why})"]
    getattr(engine, remedy)("web-1")
    assert (host.health(), host.agent.problems()) == (SERVED if remedy == "start" else {}, [])


@pytest.mark.parametrize("status", [0, 1, 137, 143])
def test_a_stop_never_shows_as_a_crash_whatever_the_exit_status(host, engine, either, status):
    if engine.is_docker or engine.is_podman_5:
        engine.stop("web-1", status)
    else:  # its sign comes late
        engine.end("web-1", status)
        assert host.health(after=1) == {}
        engine.stop("web-1")
    assert [host.health() for _ in range(10)] == [{}] * 10
    restart(host, is_reboot=True)
    assert (host.health(), host.problems("check")) == ({}, [])


def test_podman_can_stop_a_crashed_container(host, engine):
    engine.run("web-1", WEB)
    engine.end("web-1", 1)
    assert host.health(after=3) == DOWN
    engine.stop("web-1")
    assert host.health() == {}


def test_one_that_has_finished_its_work_is_no_failure(host, engine, either):
    engine.end("web-1")
    assert host.health(after=3) == {}
    restart(host, is_reboot=True)
    assert host.health() == {}


@pytest.mark.slow
@pytest.mark.parametrize("restarts_between", [False, True])
def test_a_crash_after_a_signal_that_is_no_stop_counts(host, engine, either, restarts_between):
    engine.signal("web-1", 1)
    if restarts_between:
        restart(host, engine.past.clear)
    engine.end("web-1", 1)
    assert host.health(after=3) == DOWN
    restart(host, engine.past.clear)
    assert host.health() == DOWN


def test_the_stop_of_an_earlier_run_does_not_excuse_a_crash(host, engine, either):
    engine.stop("web-1")
    host.cluster.run(3)
    engine.start("web-1")
    engine.end("web-1", 137)
    assert host.health(after=3) == DOWN


def test_a_failing_instance_is_not_missing_for_a_moment_when_it_crashes(host, engine, either):
    engine.change("web-1", "restart", health="unhealthy")
    assert host.health() == DOWN
    engine.end("web-1", 1)
    for _ in range(1000):
        host.cluster.run(0.003)
        assert [each.health for each in host.agent.me.services] == ["critical"]


@pytest.mark.parametrize("is_reboot", [False, True])
def test_a_crash_outlasts_a_restart(host, engine, either, is_reboot):
    engine.end("web-1", 3)
    host.cluster.run(3)
    restart(host, is_reboot=is_reboot)
    assert (host.health(), reasons(host)) == (DOWN, ["has ended (exit status 3)"])


@pytest.mark.slow
def test_what_happens_while_serfd_is_down_is_judged_alike(host, engine, either):
    def meanwhile():
        engine.stop("web-1")
        for name, status in (("crashed", 1), ("finished", 0)):
            engine.run(name, WEB)
            engine.end(name, status)

    restart(host, meanwhile)
    assert host.health() == {"crashed": "critical"}


@pytest.mark.slow
def test_one_that_the_engine_does_not_start_after_a_reboot_is_down(host, engine, either):
    restart(host, lambda: engine.end("web-1", 0), is_reboot=True)
    assert reasons(host) == ["has ended (it was not started after the host's reboot)"]


def test_a_stop_in_the_hosts_shutdown_is_not_meant_to_last(host, engine, either):
    host.agent.registry.set_maintenance("", enable=True, until_restart=True)
    engine.stop("web-1")
    assert [each.name for each in host.instances().values()] == ["web"], "others remember it"
    restart(host, is_reboot=True)
    (check,) = host.agent.registry.checks()
    assert "not started after the host's reboot" in check.output


def test_a_stop_lasts_if_the_shutdown_is_called_off(host, engine, either):
    host.agent.registry.set_maintenance("", enable=True, until_restart=True)
    engine.stop("web-1")
    host.cluster.run(3)
    host.agent.registry.set_maintenance("", enable=False)
    assert host.health() == {}


@pytest.mark.slow
def test_one_that_docker_cannot_start_again_is_down_with_the_reason(host, engine):
    host.use_docker()
    engine.run("web-1", WEB, policy="unless-stopped")
    host.cluster.run(1)
    restart(host, lambda: engine.end("web-1", 128, error="port is taken"), is_reboot=True)
    assert reasons(host) == ["has ended (it cannot be started: port is taken)"]


@pytest.mark.parametrize("status", [0, 137, 143])
@pytest.mark.parametrize(("has_socket_unit", "away"), [(False, 30), (True, 30), (True, 0)])
def test_dockers_own_shutdown_is_no_stop(host, engine, status, has_socket_unit, away):
    host.use_docker()
    for name in "web-1", "restarted", "stopped-before":
        engine.run(name, WEB)
    host.cluster.run(1)
    engine.stop("stopped-before", status)
    host.cluster.run(1)
    engine.shut_down(status, has_socket_unit=has_socket_unit)
    host.cluster.run(0.2)
    engine.crash()
    if away:
        assert host.health(after=away) == {"web-1": "critical", "restarted": "critical"}
    engine.error, engine.answers = 0, {}
    engine.start("restarted")
    assert host.health(after=15) == {"web-1": "critical", "restarted": "passing"}
    assert reasons(host) == ["has ended (the engine has stopped or restarted)"]


@pytest.mark.parametrize("has_restarted", [False, True])
def test_what_ends_while_docker_is_away_is_down_unless_docker_remembers_why(
    host, engine, has_restarted
):
    host.use_docker()
    for name in "stopped", "finished", "stays":
        engine.run(name, WEB)
    host.cluster.run(1)
    engine.crash()
    host.cluster.run(1)
    engine.stop("stopped", 143)
    engine.end("finished")
    if has_restarted:
        engine.past.clear()
    engine.error = 0
    down = {"stopped": "critical", "finished": "critical"} if has_restarted else {}
    assert host.health(after=5) == {"stays": "passing", **down}


def test_those_that_had_ended_before_the_first_start_raise_nothing(serf_cluster, engine, tmp_path):
    cluster = serf_cluster(2, state_dir=tmp_path)
    engine.wall_clock = lambda: 1000.0
    engine.run("web-1", WEB)
    engine.end("web-1", 1)
    host = Host(cluster, engine)
    assert host.health(after=5) == {}
    restart(host)
    assert host.health() == {}
    engine.start("web-1")
    engine.end("web-1", 1)
    assert host.health(after=3) == DOWN


def test_without_a_state_directory_a_crash_outlasts_a_new_plugin(serf_cluster, engine):
    host = Host(serf_cluster(2), engine)
    engine.run("web-1", WEB)
    engine.end("web-1", 1)
    assert host.health(after=3) == DOWN
    host.cluster.reload(socket=SOCKET, hook_timeout="7s")
    assert host.health(after=3) == DOWN


def test_one_with_a_check_is_critical_even_if_its_port_was_never_seen(host, engine):
    """Docker does not show which port it had chosen for a container that has ended."""
    host.use_docker()
    engine.run("web-1", {**WEB, "serfd.check.http": "/health"})
    engine.end("web-1", 3)
    assert host.health(after=3) == DOWN
    assert [each.kind for each in host.agent.problems()] == ["check"]


@pytest.mark.slow
def test_a_restart_loop_is_critical_throughout_until_a_run_lasts(host, engine, either):
    seen = []
    for _ in range(8):
        engine.end("web-1", 1, state="restarting" if engine.is_docker else "stopped")
        seen.append(host.health(after=0.3))
        engine.start("web-1", by_policy=True)
        seen.append(host.health(after=2))
    assert seen[1] == SERVED, "one crash is no loop"
    assert seen[3:] == [DOWN] * 13
    assert reasons(host)[0].startswith("is in a restart loop")
    assert host.health(after=STEADY) == SERVED


@pytest.mark.parametrize("earlier_crashes", [0, 3])
def test_after_a_single_crash_it_is_served_as_soon_as_it_is_healthy(
    host, engine, either, earlier_crashes
):
    for _ in range(earlier_crashes + 1):
        host.cluster.run(STEADY)
        engine.end("web-1", 1, state="restarting" if engine.is_docker else "stopped")
        host.cluster.run(0.1)
        engine.containers["web-1"]["health"] = "starting"
        engine.start("web-1", by_policy=True)
        assert host.health(after=0.2) == DOWN
        engine.change("web-1", "health_status", health="healthy")
        assert host.health(after=1.5) == SERVED


@pytest.mark.slow
def test_a_crash_whose_event_is_lost_is_found(host, engine):
    host.use_docker()
    engine.is_silent = True
    engine.run("web-1", WEB)
    engine.end("web-1", 1)
    assert host.health(after=305) == DOWN
    engine.remove("web-1")
    assert host.health(after=305) == {}


def test_an_end_that_the_engine_does_not_explain_counts(host, engine, either):
    engine.answers[f"/containers/{engine.containers['web-1']['id']}"] = 500, {"message": "stuck"}
    engine.end("web-1", 1)
    assert (host.health(after=3), reasons(host)) == (
        DOWN,
        ["has ended (the engine does not say why)"],
    )


def test_maintenance_takes_a_crashed_container_out(host, engine, either):
    engine.end("web-1", 1)
    host.cluster.run(3)
    host.agent.registry.set_maintenance("web-1", enable=True)
    assert host.health() == {"web-1": "maint"}
    host.agent.registry.set_maintenance("web-1", enable=False)
    assert host.health() == DOWN


def test_a_container_with_its_id_replaces_it(host, engine):
    engine.run("blue", {**WEB, "serfd.id": "web-1"})
    engine.end("blue", 1)
    assert host.health(after=3) == DOWN
    engine.run("green", {**WEB, "serfd.id": "web-1"})
    assert (host.health(), host.agent.problems()) == (SERVED, [])


def test_a_swarms_crashed_task_counts_until_it_should_have_been_replaced(host, engine):
    host.use_docker()
    engine.run("web-1", {**WEB, "com.docker.swarm.task.id": "x"})
    engine.end("web-1", 1)
    assert (host.health(), host.health(after=REPLACEMENT)) == (DOWN, {})


@pytest.mark.slow
def test_crashed_containers_leave_room_for_those_that_run(host, engine):
    for number in range(INSTANCES_MAX):
        engine.run(f"old-{number}", WEB)
        engine.end(f"old-{number}", 1)
    assert len(host.health(after=10)) == INSTANCES_MAX
    engine.run("web-1", WEB)
    assert host.health(after=3)["web-1"] == "passing"


def test_it_is_no_last_resort_and_is_announced_as_in_maintenance(serf_cluster, engine):
    host = Host(serf_cluster(2, serve_when_all_fail=True), engine)
    engine.run("a-sick", WEB, health="unhealthy")
    engine.run("b-crashed", WEB)
    engine.end("b-crashed", 1)
    host.cluster.run(3)
    served = host.agent.catalog.instances(host.agent.members(), "web")
    assert [each.service.id for each in served if each.is_healthy] == ["a-sick"]
    critical, maintenance = 2, 3
    assert decode_tag(host.agent.me.tags["svc~"]).healths == critical | maintenance << 2
