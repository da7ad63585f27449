"""Real daemons with values from [from_env] and [from_file]."""

import urllib.request

import pytest

from serfd.base.errors import EXIT_CANNOT, EXIT_CONFIG
from tests.end_to_end.processes import SERFCTL, all_see, command_of, free_port, run, until, until_is

pytestmark = pytest.mark.daemon

KEY = "AAECAwQFBgcICQoLDA0ODw=="
SMS = """
from pathlib import Path
from serfd.hooks import Struct, hookimpl

class Settings(Struct):
    account: str
    port: int
    to: list[str]

@hookimpl
def reload(settings): pass

@hookimpl
def user_event(settings):
    Path("used").write_text(repr(settings))
    raise ValueError(f"the gateway refuses {settings.account}")
"""
PRINTER = """
import os
import sys
from serfd.hooks import Struct, hookimpl

class Settings(Struct):
    url: str

@hookimpl
def reload(settings): pass

@hookimpl
def user_event(event, settings):
    if event.name == "export":
        os.dup2(os.open("exported", os.O_WRONLY | os.O_CREAT), 1)
    print(event.name, settings.url, "to postgres in production")
    print(event.name, "fails", repr(settings), file=sys.stderr)
"""
DB_URL = "postgres://app:first-sesame@db1.internal/production"


def serfctl(agent, *arguments):
    ended = run(str(SERFCTL), *arguments, env={"SERF_RPC_ADDR": agent.rpc_addr})
    return ended.stdout + ended.stderr


def test_members_share_a_key_from_their_settings_a_file_and_a_variable(agents, tmp_path):
    (tmp_path / "key").write_text(f"{KEY}\n")
    first = agents.start("serfd", "n1", config={"encrypt_key": KEY})
    variables = {"GOSSIP_KEY": KEY, "SEEDS": first.bind}
    from_file = {"from_file": {"encrypt_key": "key"}, "start_join": [first.bind]}
    from_env = {"from_env": {"encrypt_key": "GOSSIP_KEY", "retry_join": "SEEDS"}}
    agents.start("serfd", "n2", config=from_file)
    agents.start("serfd", "n3", config=from_env, env=variables)
    all_see([first], n2="alive", n3="alive")
    assert not any(KEY in agent.log() for agent in agents.all)


@pytest.mark.parametrize(
    ("table", "status"), [("from_env", EXIT_CONFIG), ("from_file", EXIT_CANNOT)]
)
def test_a_missing_value_stops_the_start(tmp_path, table, status):
    (tmp_path / "a.toml").write_text(f'bind = "127.0.0.1"\n[{table}]\nencrypt_key = "NO_SUCH_KEY"')
    ended = run(*command_of("serfd"), "--config", "a.toml", cwd=tmp_path)
    assert ended.returncode == status
    assert ended.stderr.startswith(f"serfd: a.toml:3: {table}.encrypt_key: ")


def test_the_check_of_a_service_names_the_line_and_not_the_value(tmp_path):
    text = 'bind = "127.0.0.1"\nfrom_env.services.web.check.tcp = "AT"'
    (tmp_path / "a.toml").write_text(text)
    arguments = "--check", "--config", "a.toml"
    ended = run(*command_of("serfd"), *arguments, cwd=tmp_path, env={"AT": "sesame"})
    assert ended.returncode == EXIT_CONFIG
    assert "tcp is '<hidden>'" in ended.stderr
    assert "a.toml:2" in ended.stderr


@pytest.mark.slow
def test_a_secret_that_a_plugin_prints_reaches_its_own_file_but_not_the_log(agents, tmp_path):
    (tmp_path / "plugins.d").mkdir()
    (tmp_path / "plugins.d/db.py").write_text(PRINTER)
    (tmp_path / "url").write_text(DB_URL)
    config = {"drop_in_dir": "plugins.d", "from_file": {"plugins": {"db": {"url": "url"}}}}
    daemon = agents.start("serfd", "n1", config=config)
    serfctl(daemon, "event", "-wait", "connect")
    rotated = DB_URL.replace("first", "second")
    (tmp_path / "url").write_text(rotated)
    serfctl(daemon, "reload")
    serfctl(daemon, "event", "-wait", "reconnect")
    serfctl(daemon, "event", "-wait", "export")
    for name in "connect", "reconnect":
        daemon.wait_for_log(f"{name} <hidden> to postgres in production")
        daemon.wait_for_log(f"{name} fails Settings(url='<hidden>')")
    assert "sesame" not in daemon.log()
    assert f"export {rotated} to" in (tmp_path / "exported").read_text()


@pytest.mark.slow
def test_a_job_shows_and_stores_no_whole_secret_but_keeps_the_words_of_one(agents, tmp_path):
    job = {"command": ["sh", "-xc", 'echo "$DB_URL" first-sesame production'], "unsigned": True}
    config = {
        "state_dir": str(tmp_path / "state"),
        "plugins": {"runner": {"jobs": {"dump": job}}},
        "from_env": {"plugins": {"runner": {"secret": "DB_URL"}}},
    }
    daemon = agents.start("serfd", "n1", config=config, env={"DB_URL": DB_URL})
    shown = serfctl(daemon, "run", "dump")
    [record] = (tmp_path / "state").rglob("runs/*.json")
    for text in shown, record.read_text():
        assert "+ echo <hidden> <hidden> production" in text
        assert "sesame" not in text


@pytest.mark.slow
@pytest.mark.parametrize("own_process", ["false", "true"])
def test_a_plugin_gets_typed_values_and_a_rotated_secret_that_nothing_shows(
    agents, tmp_path, own_process
):
    (tmp_path / "plugins.d").mkdir()
    (tmp_path / "plugins.d/sms.py").write_text(SMS)
    account = tmp_path / "account"
    account.write_text("first-sesame\n")
    (tmp_path / "handler").write_text("user=ls /handlers-sesame")
    (tmp_path / "command").write_text("ls /checks-sesame")
    (tmp_path / "url").write_text(f"http://127.0.0.1:{free_port()}/hooks-sesame")
    listen = f"127.0.0.1:{free_port()}"
    sms = {"port": "PORT", "to": "TO", "own_process": "OWN"}
    config = {
        "drop_in_dir": "plugins.d",
        "plugins": {"webhook": {"events": ["user"]}},
        "from_env": {"plugins": {"sms": sms, "http": {"listen": "LISTEN"}}},
        "from_file": {
            "event_handlers": "handler",
            "services": {"web": {"check": {"command": "command"}}},
            "plugins": {"sms": {"account": "account"}, "webhook": {"url": "url"}},
        },
    }
    variables = {"PORT": "587", "TO": "root, ops", "OWN": own_process, "LISTEN": listen}
    daemon = agents.start("serfd", "n1", config=config, env=variables)
    used = tmp_path / "used"

    def expect_account(name):
        used.write_text("")
        serfctl(daemon, "event", "-coalesce=false", "send")
        expected = f"Settings(account={name!r}, port=587, to=['root', 'ops'])"
        until_is("the plugin's settings", used.read_text, expected)

    expect_account("first-sesame")
    account.write_text("second-sesame\n")
    serfctl(daemon, "reload")
    expect_account("second-sesame")
    account.unlink()
    assert "nothing is changed" in serfctl(daemon, "reload")
    expect_account("second-sesame")

    until("the plugin is failing", lambda: "the gateway refuses" in serfctl(daemon, "status"))
    daemon.wait_for_log("Error invoking script 'ls <hidden>'")
    shown = {"log": daemon.log()}
    for command in ("status", "info", "plugins", "deliveries sms", "services", "checks", "history"):
        shown[command] = serfctl(daemon, *command.split())
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for page in ("status", "cluster", "history", "services"):
        with direct.open(f"http://{listen}/v1/{page}") as response:
            shown[f"/v1/{page}"] = response.read().decode()
    assert {where: text for where, text in shown.items() if "sesame" in text} == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("setting", "value"),
    [("tags.role", "x" * 600), ("interface", "none0"), ("keyring_file", "/no/keys")],
    ids=["tags", "interface", "keyring_file"],
)
def test_a_value_that_fails_when_it_is_used_is_named_with_its_line(tmp_path, setting, value):
    addresses = f'bind = "127.0.0.1:{free_port()}"\nrpc_addr = "127.0.0.1:{free_port()}"'
    (tmp_path / "a.toml").write_text(f'{addresses}\nfrom_env.{setting} = "VALUE"')
    ended = run(*command_of("serfd"), "--config", "a.toml", cwd=tmp_path, env={"VALUE": value})
    assert ended.returncode != 0
    assert ended.stderr.endswith("(a.toml:3 [from_env])\n")


@pytest.mark.slow
def test_neither_a_seed_command_nor_a_library_logs_a_secret(agents, tmp_path):
    (tmp_path / "plugins.d").mkdir()
    (tmp_path / "plugins.d/sms.py").write_text(
        "import logging\n"
        "from serfd.hooks import Struct, hookimpl\n"
        "class Settings(Struct):\n    account: str\n"
        "@hookimpl\n"
        "def start(settings): logging.getLogger('urllib3').warning('GET %s', settings.account)"
    )
    (tmp_path / "account").write_text("first-sesame")
    (tmp_path / "join").write_text("exec=ls seeds-sesame1234")
    from_file = {"retry_join": "join", "plugins": {"sms": {"account": "account"}}}
    daemon = agents.start(
        "serfd", "n1", config={"drop_in_dir": "plugins.d", "from_file": from_file}
    )
    daemon.wait_for_log("GET ")
    daemon.wait_for_log("cannot access")
    assert "sesame" not in daemon.log() + serfctl(daemon, "status")
