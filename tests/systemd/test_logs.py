"""docs/operate/logs.md: a job that searches an application's log."""

from base64 import b64encode
from pathlib import Path

import pytest

from tests.end_to_end.podman import image_archive
from tests.systemd.conftest import installation
from tests.systemd.guides import Hosts, follow, hosts, share_the_job_secret
from tests.systemd.machines import PROGRAMS, booted
from tests.systemd.units import documented

__all__ = ["hosts"]
pytestmark = pytest.mark.interop(
    *PROGRAMS, "curl", "dig", "haproxy", "nginx", "prometheus-alertmanager"
)

PAGE = "operate/logs.md"
LINE = "GET /cart failed: no database"
RUN = "serfctl run -secret-file ~/.serfd-secret log"


def test_the_job_searches_a_units_journal(hosts: Hosts) -> None:
    share_the_job_secret(hosts)
    hosts["host2"].write(
        "/etc/systemd/system/web.service",
        f"[Service]\nExecStart=sh -c 'echo {LINE}; sleep infinity'\n",
    )
    hosts["host2"].run("systemctl daemon-reload; systemctl restart web")
    try:
        follow(PAGE, hosts, end="## Containers")
        assert LINE in hosts["host1"].run(f"{RUN} text=")
        assert "42" not in hosts["host1"].run(
            f"""{RUN} text='"; echo $((6*7)) >&2; "' | grep -v exit"""
        )
    finally:
        for host in hosts.values():
            host.run("rm -f /etc/systemd/system/serfd.service.d/journal.conf")


@pytest.mark.interop("busybox", "dockerd", "iptables")
def test_the_job_searches_a_crashed_container(can_boot: None, tmp_path: Path) -> None:
    files, start = installation()
    files += "rm -f /usr/local/bin/docker  # units would prefer it to the engine's own client\n"
    image = b64encode(image_archive(tmp_path).read_bytes()).decode()
    table, _, arguments = documented(PAGE, "toml", "journalctl").splitlines(keepends=True)
    with booted(tmp_path, files, with_engine=True, count=1) as [host]:
        host.write("/srv/busybox", image)
        host.run(f"{start}systemctl start docker")
        host.run("base64 -d /srv/busybox | docker import -c 'ENV PATH=/bin' - busybox")
        host.fails(f"docker run -l serfd.service=web busybox sh -c 'echo {LINE} >&2; exit 1'")
        job = table + documented(PAGE, "toml", "docker") + arguments
        host.configure(f'[plugins.containers]\nsocket = "/var/run/docker.sock"\n{job}')
        share_the_job_secret({"host1": host})
        host.run("serfctl permissions -install; systemctl restart serfd")
        assert f"\n    {LINE}\n" in host.run(f"{RUN} text=database")
