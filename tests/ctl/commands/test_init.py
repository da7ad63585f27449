"""serfctl init, in a network of its own."""

import io
import json
import shlex
from pathlib import Path

import pytest

from serfd.agent.outages import members_file
from serfd.base import package_files
from serfd.config.load import load
from serfd.daemon import packaged_unit, unit_variables
from tests.ctl.runs import KEY, OLD_KEY
from tests.own_network import HOST, INTERFACE, ip, own_network

__all__ = ["own_network"]
pytestmark = pytest.mark.usefixtures("own_network")


def test_the_printed_command_sets_up_a_further_machine(run, tmp_path, monkeypatch):
    (tmp_path / "serfd.toml").write_text(package_files.example_config())
    _, out, _ = run("init", f"-dir={tmp_path}", "-format=json")
    first = load([tmp_path])
    assert (first.bind, first.retry_join, first.own_process) == ("10.9.0.0/24", [], True)
    assert first.resync_members == "auto"  # `true` would repeat a pager that fails
    assert not first.remote_maint
    assert first.drop_in_dir == str(tmp_path / "plugins.d")
    assert (tmp_path / "plugins.d").stat().st_mode & 0o777 == 0o755
    assert first.rpc_anonymous == "none"
    assert first.rejoin_after_leave
    assert (first.state_dir, first.snapshot_path) == (f"{tmp_path}/state", "auto")
    assert first.encrypt_key not in out
    assert json.loads(out)["drain"].endswith("systemctl enable --now serfd-drain")
    assert not any((tmp_path / file).stat().st_mode & 0o007 for file in json.loads(out)["files"])

    ip(f"addr add 172.17.0.1/16 dev {INTERFACE}")  # preferred, but does not lead to the seed
    key = (tmp_path / "cluster.key").read_text().encode("utf-16")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(key)))
    assert run(*shlex.split(json.loads(out)["join"])[1:-1], "-", f"-dir={tmp_path}/b")[0] == 0
    second = load([tmp_path / "b"])
    assert (second.bind, second.retry_join) == (first.bind, [f"{HOST}:7946"])
    assert second.encrypt_key == first.encrypt_key
    assert not second.rejoin_after_leave  # its join list brings it back


def test_a_temporary_address_that_leads_to_the_seed_is_not_written(run, tmp_path):
    for setting, value in ("use_tempaddr", "2"), ("accept_dad", "0"):
        Path("/proc/sys/net/ipv6/conf", INTERFACE, setting).write_text(value)
    ip(f"addr add fd00::7/64 dev {INTERFACE} nodad mngtmpaddr")
    (tmp_path / "key").write_text("MDEyMzQ1Njc4OWFiY2RlZg==")
    assert run("init", f"-dir={tmp_path}", "-join=[fd00::1]", f"-key-file={tmp_path}/key")[0] == 0
    assert "fd00::7" in load([tmp_path]).bind


def test_the_operators_settings_stay(run, tmp_path):
    (tmp_path / "a.toml").write_text("bind = ':8000'\nstate_dir = '/srv'")
    assert f"-join {HOST}:8000 " in run("init", f"-dir={tmp_path}")[1]
    config = load([tmp_path])
    assert (config.bind, config.state_dir) == (":8000", "/srv")


@pytest.mark.parametrize(
    ("existing", "right"),
    [
        ("", "none"),
        ("rpc_addr = '127.0.0.1:7374'", "none"),
        ("rpc_addr = '0.0.0.0:7373'\nrpc_auth = 'secret'", "none"),
        ("rpc_addr = '0.0.0.0:7373'", "none"),
        ("rpc_addr = '0.0.0.0:7373'\nrpc_anonymous = 'admin'", "admin"),
        ("rpc_addr = 'unix:/run/serfd/rpc.sock'", "auto"),
        ("rpc_anonymous = 'read'", "read"),
    ],
)
def test_rpc_is_closed_unless_the_operator_has_chosen_its_clients(run, tmp_path, existing, right):
    (tmp_path / "a.toml").write_text(existing)
    _, out, _ = run("init", f"-dir={tmp_path}")
    assert load([tmp_path]).rpc_anonymous == right
    assert ("Only root and serfd's own user" if right == "none" else "RPC stays") in out


@pytest.mark.parametrize(
    ("file", "text", "options", "cause"),
    [
        ("site.toml", "", [], "site.toml already exists"),
        ("cluster.key", "old", [], "cluster.key: File exists"),
        ("a.json", '{"keyring_file": "k"}', [], "a.json already has"),
        ("z.toml", "bind = '::1'", [], "z.toml sets bind"),
        ("key", "AAAA", ["-key-file=key"], "holds 3 bytes"),
        ("key", "", ["-join=10.9.0.2"], "-join needs"),
        ("key", "", ["-bind=10.9.0.2"], "not an address of this host"),
        ("key", "", ["-bind=10.8.0.0/24"], HOST),
    ],
)
def test_a_refusal_changes_nothing(run, tmp_path, monkeypatch, file, text, options, cause):
    monkeypatch.chdir(tmp_path)
    (tmp_path / file).write_text(text)
    code, _, err = run("init", "-dir=.", *options)
    assert code == 1
    assert cause in err
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {file: text}


@pytest.fixture
def join(run, tmp_path):
    """Return a function that runs `init` with a key and a seed."""

    def join(key, *options, seed="10.9.0.2"):
        (tmp_path / "key").write_text(key)
        return run("init", f"-dir={tmp_path}", f"-key-file={tmp_path}/key", "-join", seed, *options)

    return join


def test_a_second_run_corrects_the_key_of_a_node_that_has_never_joined(join, tmp_path):
    site = tmp_path / "site.toml"
    assert join(OLD_KEY)[0] == 0
    own_lines = "# Mine.\n[tags]\nrole = 'web'\n"
    site.write_text(site.read_text() + own_lines)
    site.chmod(0o640)
    code, out, _ = join(KEY, f"-bind={HOST}:8000", seed="10.9.0.3")
    assert (code, out.splitlines()[0]) == (0, f"Wrote {site}.")
    config = load([tmp_path])
    assert (config.encrypt_key, config.retry_join) == (KEY, ["10.9.0.3"])
    assert (config.bind, config.rpc_anonymous) == (f"{HOST}:8000", "none")
    assert site.read_text().endswith(own_lines)
    assert site.stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize("file", [members_file.FILE, f"{members_file.FILE}.outdated"])
def test_an_old_key_file_does_not_lock_out_a_node_that_has_joined(join, tmp_path, file):
    join(KEY)
    (tmp_path / "state" / file).write_text("{}")
    code, _, err = join(OLD_KEY)
    assert (code, "edit encrypt_key in" in err) == (1, True)
    assert load([tmp_path]).encrypt_key == KEY


def test_the_first_host_keeps_its_key(run, join, tmp_path):
    run("init", f"-dir={tmp_path}")
    assert "site.toml already exists" in join(KEY)[2]
    assert load([tmp_path]).encrypt_key != KEY


@pytest.mark.parametrize(
    ("key", "seed", "cause"),
    [
        (OLD_KEY, "10.9.0.2", "has this key"),
        (KEY, "[::1", "-join"),
        (KEY, "10.9.0.3", "has been edited"),
    ],
)
def test_a_second_run_that_is_refused_changes_nothing(join, tmp_path, key, seed, cause):
    site = tmp_path / "site.toml"
    join(OLD_KEY)
    edited = site.read_text().replace("retry_join = [", "retry_join = [\n")
    site.write_text(edited)
    code, _, err = join(key, seed=seed)
    assert (code, cause in err) == (1, True)
    assert site.read_text() == edited


def test_files_that_are_in_the_plugins_folder_already_do_not_begin_to_run(run, tmp_path):
    (tmp_path / "plugins.d").mkdir()
    (tmp_path / "plugins.d/retired.py").touch()
    assert run("init", f"-dir={tmp_path}")[0] == 0
    assert load([tmp_path]).drop_in_dir == ""


@pytest.mark.parametrize("as_json", [False, True])
@pytest.mark.parametrize(
    ("file", "why"), [("plugins.d/a.py", "already has files"), ("plugins.d", "is not a directory")]
)
def test_it_says_why_it_has_left_drop_ins_off(run, tmp_path, file, why, as_json):
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).touch()
    code, out, err = run("init", f"-dir={tmp_path}", f"-format={'json' if as_json else 'text'}")
    said = err if as_json else out
    assert code == 0
    assert f"stay off, because {tmp_path}/plugins.d {why}" in said
    assert f'drop_in_dir = "{tmp_path}/plugins.d"' in said


@pytest.mark.parametrize(
    ("bind", "further"),
    [
        ("10.9.0.0/24:8000", "10.9.0.0/24:8000"),
        (f"{HOST}:8000", "10.9.0.0/24:8000"),
        (":8000", ":8000"),
        (f"{HOST}:7946", "10.9.0.0/24"),
    ],
)
def test_a_further_machine_gets_the_same_port(run, tmp_path, monkeypatch, bind, further):
    monkeypatch.chdir(tmp_path)
    _, out, _ = run("init", "-dir=.", f"-bind={bind}", "-format=json")
    assert run(*shlex.split(json.loads(out)["join"])[1:], "-dir=b")[0] == 0
    assert load([tmp_path / "b"]).bind == further


def test_the_printed_command_names_no_seed_twice(run, tmp_path):
    (tmp_path / "key").write_text("MDEyMzQ1Njc4OWFiY2RlZg==")
    seeds = [HOST, "10.9.0.8:7946", "10.9.0.8", "10.9.0.8:8000"]
    options = [f"-dir={tmp_path}", f"-key-file={tmp_path}/key", "-format=json"]
    _, out, _ = run("init", *options, *(f"-join={seed}" for seed in seeds))
    assert json.loads(out)["join"] == (
        f"serfctl init -join {HOST} -join 10.9.0.8:7946 -join 10.9.0.8:8000 -key-file cluster.key"
    )


def test_a_variable_that_the_shell_lacks_comes_from_the_unit(run, tmp_path, monkeypatch):
    for name in "MAINPID", "STATE":
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(packaged_unit, "CONFIG_DIR", str(tmp_path))
    monkeypatch.setattr(packaged_unit, "_SYSTEMD_DIR", str(tmp_path))
    monkeypatch.setattr(unit_variables, "_SHOW", ("echo", f"Environment=STATE={tmp_path}/var"))
    (tmp_path / "a.toml").write_text('from_env.state_dir = "STATE"')
    assert run("init", f"-dir={tmp_path}")[0] == 0
    assert "state_dir" not in (tmp_path / "site.toml").read_text()
