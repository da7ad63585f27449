"""A daemon that systemd stops for a shutdown goes into maintenance; any other stop does not."""

import os
import signal

import pytest

from tests.end_to_end.processes import LOCAL, all_see, all_see_tags

pytestmark = pytest.mark.daemon


@pytest.mark.parametrize(
    ("state", "settings", "status", "tags"),
    [
        ("stopping", {}, "failed", {"health": "maint"}),
        ("running", {}, "failed", {}),
        ("stopping", {"leave_on_terminate": True}, "left", {}),
    ],
)
def test_what_the_others_see_after_a_stop(agents, tmp_path, state, settings, status, tags):
    systemctl = tmp_path / "bin/systemctl"
    systemctl.parent.mkdir()
    systemctl.write_text(f'#!/bin/sh\necho {state}\ntest "{state}" = running\n')
    systemctl.chmod(0o755)
    path = {"PATH": f"{systemctl.parent}:{os.environ['PATH']}"}
    config = {"state_dir": str(tmp_path / "state"), "rpc_auth": "s3same", **settings}
    stays = agents.start("serfd", "n1", LOCAL)
    stops = agents.start("serfd", "n2", LOCAL, config=config, env=path)
    stops.join(stays)
    os.kill(stops.pid, signal.SIGUSR2)
    all_see([stays], n2=status)
    assert stays.tags_of("n2") == tags
    stops.kill()
    agents.start("serfd", "n2", LOCAL, config=config).join(stays)
    all_see_tags([stays], "n2", {})
