"""A key or a token has been appended to a file, or is the name of a variable."""

import pytest

from serfd.base.errors import EXIT_CONFIG, EXIT_DROP_INS
from tests.end_to_end.processes import SERFCTL, SERFD, run, toml

pytestmark = pytest.mark.daemon

KEY = "c2VzYW1lc2VzYW1lc2VzYQ=="
HOOK = "from serfd.hooks import Struct, hookimpl\n@hookimpl\ndef start(): pass\n"
PLUGINS = {
    "bare": HOOK,
    "pager": f"{HOOK}class Settings(Struct):\n url: str = ''",
    "nested": f"{HOOK}class Inner(Struct, frozen=True, forbid_unknown_fields=True): ...\n"
    "class Settings(Struct):\n inner: Inner = Inner()",
    "vault": f"{HOOK}class Settings(Struct):\n encrypt_key: str = ''",
}


@pytest.fixture
def serfd(tmp_path):
    """Return a function that runs serfd to its end, with more lines in its configuration."""
    (folder := tmp_path / "plugins.d").mkdir()
    for name, source in PLUGINS.items():
        (folder / f"{name}.py").write_text(source)

    def serfd(text, *options, **more):
        (file := tmp_path / "a.toml").write_text(f'drop_in_dir = "{folder}"\n{text}')
        addresses = "-bind=127.0.0.1:0", f"-rpc-addr=unix:{tmp_path}/rpc"
        return run(SERFD, f"-config={file}", *addresses, *options, **more)

    return serfd


@pytest.mark.parametrize(
    ("table", "key"),
    [
        ("[plugins.pager]", "encrypt_key"),
        ("[plugins.pager]\nown_process = true", "keyring_file"),
        ("[plugins.bare]\nother = 1", "rpc_auth"),
        ("[plugins.nested.inner]", "encrypt_key"),
    ],
)
def test_the_start_is_refused_instead_of_running_unprotected(serfd, table, key):
    done = serfd(f'{table}\n{key} = "{KEY}"')
    assert done.returncode == EXIT_CONFIG
    assert f"{key} is in [plugins." in done.stderr
    assert KEY not in done.stdout + done.stderr


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('[tags]\nkeyring_file = "keys.json"', "keyring_file is in [tags]"),
        ('rpc_auth = "${S3SAME}"', "rpc_auth is the name of a variable"),
    ],
)
def test_a_keyring_as_a_tag_or_a_variable_as_the_token_prevents_the_start(serfd, text, cause):
    done = serfd(text)
    assert done.returncode == EXIT_CONFIG
    assert cause in done.stderr
    assert "S3SAME" not in done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "env", "status"),
    [
        (f'[plugins.pager]\nencrypt_key = "{KEY}"', {}, EXIT_CONFIG),
        (f'[plugins.pager]\nencrypt_key = "{KEY}"', {"MAINPID": "1"}, 0),
        (f'encrypt_key = "{KEY}"\n[plugins.pager]\nkeyring_file = "a"', {}, EXIT_DROP_INS),
        (f'encrypt_key = "{KEY}"\n[plugins.pager]\nrpc_auth = "a"', {}, EXIT_CONFIG),
        ('rpc_auth = "a"\n[plugins.pager]\nrpc_auth = "a"', {}, EXIT_DROP_INS),
        ('[plugins.pager]\nencrypt_key = ""', {}, EXIT_DROP_INS),
        ('[tags]\nkeyring_file = "a"', {}, EXIT_CONFIG),
        (f'encrypt_key = "{KEY}"\n[tags]\nkeyring_file = "a"', {}, 0),
        ('rpc_auth = "$RPC_TOKEN"', {}, EXIT_CONFIG),
        ('rpc_auth = "$RPC_TOKEN"', {"MAINPID": "1"}, 0),
        ('rpc_auth = "$X39FQ2X7LM4W"', {}, 0),
        (f'[plugins.vault]\nencrypt_key = "{KEY}"\nother = 1', {}, EXIT_DROP_INS),
    ],
)
def test_the_check_refuses_only_a_start_that_loses_a_protection(serfd, text, env, status):
    assert serfd(text, "-check", env=env).returncode == status


@pytest.mark.slow
def test_keyring_file_as_a_tag_is_a_problem_until_a_reload_finds_it_gone(agents, tmp_path):
    agent = agents.start("serfd", "n1", config={"tags": {"role": "web"}})
    (tmp_path / "n1.toml").write_text('tags.keyring_file = "keys.json"')
    assert run(SERFCTL, "reload", "-rpc-addr", agent.rpc_addr).returncode == 0
    assert "keyring_file is in [tags]" in run(SERFCTL, "status", "-rpc-addr", agent.rpc_addr).stdout
    (tmp_path / "n1.toml").write_text("")
    assert run(SERFCTL, "reload", "-rpc-addr", agent.rpc_addr).returncode == 0
    assert "keyring_file" not in run(SERFCTL, "status", "-rpc-addr", agent.rpc_addr).stdout


def with_meta(value, **settings):
    meta = {"version": "v77", "encrypt_key": value}
    return {**settings, "services": {"web": {"port": 80, "meta": meta}}}


def ctl(agent, *arguments):
    return run(SERFCTL, *arguments, "-rpc-addr", agent.rpc_addr).stdout


@pytest.mark.slow
def test_a_key_in_meta_is_withheld_while_the_member_runs_unencrypted(agents, tmp_path):
    def announced_and_listed(value):
        services = ctl(agent, "services", "-format=json")
        assert "v77" in services
        return value in services, "encrypt_key is in [services.web.meta]" in ctl(agent, "status")

    def reload(config):
        (tmp_path / "n1.toml").write_text(toml(config))
        ctl(agent, "reload")

    agent = agents.start("serfd", "n1", config=with_meta(KEY))
    assert announced_and_listed(KEY) == (False, True)
    reload(with_meta("in-the-vault"))
    assert announced_and_listed("in-the-vault") == (True, False)
    reload(with_meta(KEY, encrypt_key=KEY))  # which takes a restart
    assert announced_and_listed(KEY) == (False, True)
    assert KEY not in agent.log()


@pytest.mark.slow
def test_an_encrypted_member_announces_a_key_in_meta(agents):
    agent = agents.start("serfd", "n1", config=with_meta(KEY, encrypt_key=KEY))
    assert KEY in ctl(agent, "services", "-format=json")


@pytest.mark.slow
def test_the_check_warns_of_a_key_in_meta(serfd):
    done = serfd(toml(with_meta(KEY)), "-check")
    assert done.returncode == 0
    assert "encrypt_key is in [services.web.meta]" in done.stderr
