"""Whether the daemon forks a template before it reads its configuration."""

import pytest

from serfd.daemon.preview import rpc_settings_if_forking

DEFAULT = ("127.0.0.1:7373", "0600", "")


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")  # pytest may have threads
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", None),
        ("not toml", None),
        ("plugins = 3", None),
        ('drop_in_dir = "empty"', None),
        ('drop_in_dir = "full"', DEFAULT),
        ('drop_in_dir = "full"\nown_process = false', None),
        ('drop_in_dir = "full"\n[plugins.mine]\nown_process = false', None),
        ("[plugins.dns]", None),
        ('[plugins.names]\nplugin = "dns"', None),
        ("[plugins.dns]\nown_process = true", DEFAULT),
        ('rpc_addr = "unix:/run/rpc"\n[plugins.mine]', ("unix:/run/rpc", *DEFAULT[1:])),
        ('[from_env]\nrpc_addr = "ADDRESS"\n[plugins.mine]', None),
        ('[from_env]\nencrypt_key = "UNSET"\n[plugins.mine]', DEFAULT),
    ],
)
def test_only_a_plugin_with_a_process_of_its_own_calls_for_a_fork(text, expected, tmp_path):
    for name in "empty/README", "empty/old.py.off", "full/mine.py":
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "serfd.toml").write_text(text)
    assert rpc_settings_if_forking([str(tmp_path)], {}) == expected
