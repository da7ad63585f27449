"""Which changed settings a reload says to need a restart."""

import re
from pathlib import Path

from serfd.config.load import convert
from serfd.config.settings import Config, reloadable_settings
from serfd.daemon.pending_restart import PendingRestart

EXAMPLE = Path(__file__).parents[2] / "conf/serfd.toml"


def test_only_settings_that_a_reload_does_not_apply_wait_for_a_restart():
    pending = PendingRestart(Config(), lambda problem: lambda: None)
    changed = Config(resync_members=True, own_process=True, profile="wan")
    assert pending.update(changed, switches_tls=False) == ["profile"]


def test_a_hook_timeout_that_is_now_written_out_waits_although_it_equals_the_default():
    pending = PendingRestart(convert({}, Config), lambda problem: lambda: None)
    written = convert({"hook_timeout": "30s"}, Config)
    assert pending.update(written, switches_tls=False) == ["hook_timeout"]


def test_the_example_lists_the_settings_that_a_reload_applies():
    text = EXAMPLE.read_text().replace("\n#", "")
    [names] = re.findall(r"A reload applies (.*?) and, with keys_from_file_only", text)
    assert set(names.replace("the files of ", "").split(", ")) == reloadable_settings()
