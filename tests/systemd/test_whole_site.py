"""docs/guides/whole-site.md, with the Debian package and Docker. `make test-site` runs it."""

import os
import re
from pathlib import Path

import pytest

from tests.systemd.machines import SOURCE
from tests.systemd.whole_site import ADDRESS, PAGE, whole_site


def test_the_reader_edits_as_few_lines_as_the_page_says_and_writes_no_rule() -> None:
    files = "".join(path.read_text() for path in (SOURCE / "conf/examples/site").iterdir())
    assert (files.count("# EDIT"), "the eight lines" in PAGE) == (8, True)
    assert not re.search(r"systemctl edit|/etc/systemd|/etc/polkit", PAGE + files)


@pytest.mark.interop("debootstrap", "ip", "systemd-nspawn")
@pytest.mark.skipif("SERFD_DEB" not in os.environ, reason="needs the package: make test-site")
def test_the_site_survives_a_bad_deploy_and_a_reboot(tmp_path: Path) -> None:
    with whole_site(tmp_path, Path(os.environ["SERFD_DEB"])) as site:
        one, two, three = site.hosts
        site.settle()
        assert site.versions() == ["1.28"] * 3
        three.write("/etc/resolv.conf", f"nameserver {one.address}\n")
        found = three.run("getent hosts web.service.serf.internal").split()[::2]
        assert sorted(found) == [host.address for host in site.hosts]

        with site.under_load(three, rate=50) as outcomes:
            assert "missing_library" in site.deploy("crashes", works=False)
            assert site.versions() == ["crashes", "1.28", "1.28"]
            site.deploy("good")
            assert site.versions() == ["good"] * 3
            (one if ADDRESS in one.run("ip address") else two).reboot()
            site.settle()
        assert list(outcomes) == ["200"], outcomes
