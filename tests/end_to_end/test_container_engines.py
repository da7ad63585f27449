"""The plugin `containers` where Docker and Podman differ, with the real ones."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from tests.end_to_end import docker, podman
from tests.end_to_end.container_hosts import kill_serfd, start_serfd
from tests.end_to_end.hosts import switch as switch
from tests.end_to_end.pages import Reader
from tests.end_to_end.podman import IMAGE, SOCKET
from tests.end_to_end.processes import LIMIT

pytestmark = [pytest.mark.daemon, pytest.mark.long]

CONFIG = f'[plugins.containers]\nsocket = "{SOCKET}"\n'
WEB = "-l=serfd.service=web"
ENGINES = [
    pytest.param(docker.Docker, marks=pytest.mark.interop(*docker.PROGRAMS)),
    pytest.param(podman.Podman, marks=pytest.mark.interop(*podman.PROGRAMS)),
    pytest.param(podman.Podman5, marks=pytest.mark.interop("podman5", *podman.PROGRAMS)),
]


class Site:
    """One host with an engine and serfd."""

    def __init__(self, engine, reader):
        self.engine, self.reader = engine, reader

    def run(self, name, *options):
        """Start a server that, as the first process, ignores every signal but SIGKILL."""
        self.engine("run", "-d", f"--name={name}", *options, IMAGE, "httpd", "-f")

    def shows(self, *addresses):
        command = r"$ set -o pipefail; serfctl services | sed -E 's/.* ([0-9.]+:[0-9]+) .*/\1/'"
        self.reader.see("".join(f"{line}\n" for line in (command, *addresses)))

    def run_script(self, name, script, *options):
        self.engine(
            "run", "-d", f"--name={name}", "-p=80", WEB, *options, IMAGE, "sh", "-c", script
        )

    def lists(self, **expected):
        lines = "".join(f"{instance} {health}\n" for instance, health in sorted(expected.items()))
        self.reader.see(
            "$ set -o pipefail; serfctl services | awk '{print $5, $3}' | sort\n" + lines
        )

    def warns(self, why):
        self.reader.see(f'$ serfctl status | grep -c "{why}" || true\n1\n')


@pytest.fixture(params=ENGINES)
def site(request, switch, tmp_path):
    host = switch.hosts[0]
    with ExitStack() as stack:
        engine = stack.enter_context(closing(request.param(host, tmp_path / "engine")))
        engine.serve()
        reader = Reader(tmp_path, host)
        stack.callback(reader.close_terminals)
        start_serfd(reader, 1, CONFIG)
        yield Site(engine, reader)


def test_an_instance_follows_pauses_networks_and_stops_and_outlasts_serfd(site):
    engine, address = site.engine, "10.9.0.1:8001"
    engine("network", "create", "shop")
    site.run("web", "-p=8001:80", "--network=shop", "--stop-signal=SIGQUIT", WEB)
    site.shows(address)
    for away, back in (
        (("pause",), ("unpause",)),
        (("network", "disconnect", "shop"), ("network", "connect", "shop")),
    ):
        engine(*away, "web")
        site.shows()
        engine(*back, "web")
        site.shows(address)

    engine("kill", "--signal=HUP", "web")
    site.run("later", "-p=8002:80", WEB)  # proves that serfd has seen the signal
    site.shows(address, "10.9.0.1:8002")
    with ThreadPoolExecutor() as pool:
        stop = pool.submit(engine, "stop", "--time=600", "web", check=False)
        try:
            site.shows("10.9.0.1:8002")
            kill_serfd(site.reader)
            site.run("meanwhile", "-p=8003:80", WEB)  # proves that the new serfd has the list
            start_serfd(site.reader, 1, CONFIG)
            site.shows("10.9.0.1:8002", "10.9.0.1:8003")
            assert not stop.done()
        finally:
            engine("kill", "web")
    engine("kill", "meanwhile")
    engine("start", "web")
    site.shows(address, "10.9.0.1:8002")

    site.reader.see("$ grep -c 8001 state/last-instances.json\n1\n")
    engine.service.send_signal(signal.SIGSTOP)
    try:
        kill_serfd(site.reader)
        start_serfd(site.reader, 1, CONFIG)
        site.shows(address, "10.9.0.1:8002")
    finally:
        engine.service.send_signal(signal.SIGCONT)


# Podman 5 refuses to publish a port at the gateway of a network that has no container yet.
@pytest.mark.parametrize("site", ENGINES[:2], indirect=True)
def test_an_instance_is_announced_only_where_it_is_reached(site):
    lan = "--subnet=10.9.0.0/24", "--gateway=10.9.0.254", "--opt=parent=eth0"
    site.engine("network", "create", "--driver=macvlan", *lan, "lan")
    site.engine("network", "create", "--internal", "internal")
    site.engine("network", "create", "--subnet=172.30.0.0/24", "shop")
    direct = "--ip=10.9.0.200", "-l=serfd.address=10.9.0.200", "-l=serfd.port=80"
    site.run("direct", "--network=lan", "-p=8001:80", *direct, WEB)
    site.run("macvlan", "--network=lan", "--ip=10.9.0.201", "-p=8002:80", WEB)
    site.run("internal", "--network=internal", "-p=8003:80", WEB)
    site.run("bridge", "--network=shop", "-p=172.30.0.1:8004:80", WEB)
    site.warns("'macvlan': it publishes no port")
    site.warns("'internal': it publishes no port")
    site.warns("'bridge': port 80 is published only at 172.30.0.1")
    site.shows("10.9.0.200:80")


def test_a_crash_is_critical_also_after_a_restart_of_serfd_and_a_stop_is_not(site):
    run, lists = site.run_script, site.lists
    # The sleeps pace the loops in the containers, which handle a signal only between commands.
    engine, stubborn = site.engine, "trap 'exit 1' TERM; while :; do sleep 0.1; done"
    run("stopped", stubborn)
    run("killed", stubborn)
    run("stopped-unseen", stubborn)
    # It ends a second after /crash appears, so that the `exec` which creates that file succeeds.
    run("crashed-unseen", "until test -e /crash; do sleep 0.1; done; sleep 1; exit 4")
    run(
        "reloaded",
        "trap 'sleep 1; exit 6' HUP; while :; do sleep 0.1; done",
        "--restart=unless-stopped" if isinstance(engine, docker.Docker) else "--restart=no",
    )
    run("finished", "true")
    run("crashed", "exit 3")
    run("looping", "sleep 0.3; exit 1", "--restart=always")  # each run lasts a moment
    engine("run", "--name=attached", "-p=80", WEB, IMAGE, "sh", "-c", "exit 5", check=False)
    engine("stop", "stopped")
    engine("kill", "killed")
    engine("kill", "--signal=HUP", "reloaded")
    down = dict.fromkeys(("attached", "crashed", "looping", "reloaded"), "critical")
    site.warns("crashed' is critical: the container has ended (exit status 3)")
    site.warns("looping' is critical: the container is in a restart loop")
    lists(**down, **dict.fromkeys(("stopped-unseen", "crashed-unseen"), "passing"))

    kill_serfd(site.reader)
    engine("stop", "stopped-unseen")
    engine("exec", "crashed-unseen", "touch", "/crash")
    engine("wait", "crashed-unseen")
    start_serfd(site.reader, 1, CONFIG)
    site.warns("the container has ended (exit status 4)")
    lists(**down, **{"crashed-unseen": "critical"})

    engine("stop", "--time=0", "looping")
    engine("rm", "crashed", "attached", "crashed-unseen", "reloaded")
    lists()


@pytest.mark.parametrize("site", ENGINES[:1], indirect=True)
def test_containers_that_a_restart_of_docker_has_ended_are_critical(site):
    script = "trap 'exit 0' TERM; while :; do sleep 0.1; done"
    site.run_script("left", script)
    site.run_script("restarted", script, "--restart=unless-stopped")
    site.run_script("stopped", script)
    site.engine("stop", "stopped")
    site.lists(left="passing", restarted="passing")
    site.engine.service.terminate()
    site.engine.service.wait(LIMIT)
    site.lists(left="critical", restarted="critical")
    site.engine.serve()
    site.lists(left="critical", restarted="passing")
    site.warns("the container has ended (the engine has stopped or restarted)")
