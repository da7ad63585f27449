"""The plugin `containers` with a real Podman, and its page with Compose, Traefik and dnsmasq."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.end_to_end.container_hosts import Shop, documented, kill_serfd, member, start_serfd
from tests.end_to_end.hosts import Switch
from tests.end_to_end.hosts import switch as switch
from tests.end_to_end.podman import IMAGE, PROGRAMS, SOCKET
from tests.end_to_end.processes import until_is
from tests.programs import require

pytestmark = [pytest.mark.daemon, pytest.mark.long, pytest.mark.interop(*PROGRAMS)]


@pytest.fixture
def cleanup(switch: Switch) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def test_the_instances_follow_a_real_engine_through_restarts(switch, cleanup, tmp_path):
    def shows(**expected: str) -> None:
        lines = "".join(f"{instance} {health}\n" for instance, health in expected.items())
        reader.see("$ set -o pipefail; serfctl services | awk '{print $5, $3}'\n" + lines)

    reader, podman = member(cleanup, switch.hosts[0], tmp_path / "app", with_engine=True)
    config = f'[plugins.containers]\nsocket = "{SOCKET}"\n'
    start_serfd(reader, 1, config)
    health = "--health-cmd=test ! -e /sick", "--health-retries=1"
    httpd = IMAGE, "httpd", "-f"
    podman("run", "-d", "--name=a", "-p=80", "-l=serfd.service=web", *health, *httpd)
    podman("run", "-d", "--name=b", "-p=80", "-e=SERVICE_ID=b", *httpd)
    shows(a="critical", b="passing")
    podman("healthcheck", "run", "a")
    podman("kill", "--signal=HUP", "b")
    shows(a="passing", b="passing")

    podman.kill_service()
    reader.see("$ serfctl status | grep -c 'engine at .* does not answer' || true\n1\n")
    shows(a="passing", b="passing")
    podman("exec", "a", "touch", "/sick")
    podman("healthcheck", "run", "a", check=False)
    podman.serve()
    shows(a="critical", b="passing")

    kill_serfd(reader)
    podman("stop", "--time=0", "a")
    start_serfd(reader, 1, config)
    shows(b="passing")
    podman("stop", "--time=0", "b")
    shows()


@pytest.mark.skipif(
    not (shutil.which("traefik") and shutil.which("docker-compose")),
    reason="needs traefik and docker-compose 2, which Debian lacks",
)
def test_traefik_routes_by_labels_and_drops_the_containers_of_a_killed_host(
    switch, cleanup, tmp_path
):
    # Without probes, only fail_after can notice the death. bench/containers.py measures how soon.
    shop = Shop(cleanup, switch, tmp_path, more='[gossip]\nprobe_interval = "1h"\n')
    shop.wait_until_ready()

    options = "--conf-file=dnsmasq.conf --no-daemon --no-resolv --no-hosts"
    for app, address in ((shop.app1, "10.9.0.2"), (shop.app2, "10.9.0.3")):
        config = documented("dnsmasq", "server=").replace("10.9.0.2", address)
        (app.folder / "dnsmasq.conf").write_text(config)
        app.type(f"{require('dnsmasq')} {options} &")
        app.see(documented("console", "wget"))

    shop.wait_until_ready()
    shop.kill_app2()
    until_is("the servers", shop.answers, {"web-on-app1"})
