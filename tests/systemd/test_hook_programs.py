"""The guide's first plugin runs a long deploy through all that can happen to the service."""

import pytest

from tests.end_to_end.pages import DOCS
from tests.systemd.machines import PROGRAMS, Machine

pytestmark = pytest.mark.interop(*PROGRAMS)

DEPLOY = """\
#!/bin/sh
stage=$(mktemp) && echo $1 > $stage
echo began-$1 >> /var/lib/serfd/steps
while [ $1 = v1 -a -e /srv/hold ]; do echo busy; sleep 0.5; done
echo ended-$(cat $stage) >> /var/lib/serfd/steps
"""
PLUGIN = "/etc/serfd/plugins.d/deploy.py"
FAULTS = (
    "serfctl reload",
    f"echo '# edited' >> {PLUGIN}; serfctl reload",
    "systemctl restart serfd",
    "systemctl kill --kill-whom=main --signal=KILL serfd; sleep 1",
)


def test_the_deploy_ends_whole_and_the_next_one_waits(one: Machine) -> None:
    guide = (DOCS / "guides/plugins.md").read_text()
    one.write(PLUGIN, guide.partition("```python\n")[2].partition("```")[0])
    one.write("/usr/local/bin/deploy", DEPLOY)
    one.configure('drop_in_dir = "/etc/serfd/plugins.d"')
    one.run("chmod +x /usr/local/bin/deploy; touch /srv/hold; systemctl start serfd")
    one.run("serfctl event -coalesce=false deploy v1")
    one.until("test -s /var/lib/serfd/steps")
    one.run("serfctl event -coalesce=false deploy v2")
    for fault in FAULTS:
        one.run(fault)
        one.until("serfctl deliveries deploy | grep 'running.*deploy v1'")
        one.run("serfctl deliveries deploy | grep 'waiting.*deploy v2'")
        assert "Not finished" in one.fails("serfctl outcome -timeout 1s deploy v1")
    one.run("rm /srv/hold; serfctl outcome deploy v2")
    steps = one.run("cat /var/lib/serfd/steps").split()
    assert steps == ["began-v1", "ended-v1", "began-v2", "ended-v2"]
    assert "its program has ended with exit status 0" in one.fails("serfctl outcome deploy v1")
    assert "Warning" not in one.run("serfctl status")
