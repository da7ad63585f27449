"""The commands in the tutorial and the how-to pages, run as written."""

import hashlib
import re
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.end_to_end.pages import DOCS, Reader, blocks

pytestmark = [pytest.mark.daemon, pytest.mark.long]

ELSEWHERE = {
    "start/containers.md": "`make test-container`, systemd/test_containers.py",
    "start/debian.md": "`make test-deb`",
    "start/install.md": "systemd/conftest.py, system/test_walk_through.py; pip and the service",
    "operate/migrating-from-serf.md": "interop/test_migration.py, system/test_start.py",
    "operate/logs.md": "systemd/test_logs.py",
    "operate/permissions.md": "systemd/test_permissions.py, systemd/test_run_as.py",
    "guides/containers.md": "systemd/test_containers.py; DNS: system/test_containers.py",
    "guides/recipes.md": "systemd/test_recipes.py",
    "guides/sending-events.md": "end_to_end/test_choosing_hosts.py",
    "guides/redis.md": "interop/test_redis.py",
    "upgrading.md": "systemd/test_guides.py, `make test-deb`",
    "plugins/containers.md": "plugins/containers, with a simulated engine and the same labels",
    "reference/rpc.md": "system/test_rpc_ways.py, systemd/test_plugins.py",
    "reference/serfctl.md": "nothing: generated from the help, whose examples need a cluster",
    "reference/serfd.md": "nothing: likewise",
    "guides/keep-in-step.md": "systemd/test_readme.py",
    "guides/whole-site.md": "systemd/test_whole_site.py",
    "guides/second-week.md": "systemd/test_whole_site_second_week.py",
}
"""Pages whose commands are not run here, and what runs them."""
TOKEN = "the token of the pages"
TOKENS = f"""
[plugins.http.tokens.reader]
sha256 = "{hashlib.sha256(TOKEN.encode()).hexdigest()}"
rights = "write"
"""
SECRET = "correct horse battery staple"
RUNNER = f'[plugins.runner]\nsecret = "{SECRET}"\n'
OFTEN = '[plugins.health]\ninterval = "1s"\n'


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    reader = Reader(tmp_path)
    reader.env["TOKEN"] = TOKEN
    yield reader
    reader.close()


def first(page: str, language: str = "toml") -> str:
    """Return the first block of a page in this language."""
    return next(block.text for block in blocks(page) if block.language == language)


def test_the_commands_of_every_page_are_run() -> None:
    here = Path(__file__).read_text()
    pages = [str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md")]
    commands = {
        page for page in pages if any(block.language in {"sh", "console"} for block in blocks(page))
    }
    for name in "test_guides.py", "test_core_pages.py":
        here += (Path(__file__).parents[1] / "systemd" / name).read_text()
    followed = set(re.findall(r"follow\(\s*\"([^\"]+)", here))
    assert commands == followed | ELSEWHERE.keys()


@pytest.mark.interop("haproxy", "curl")
def test_the_tutorial(reader: Reader) -> None:
    reader.follow(
        "start/tutorial.md",
        here={"/tmp/tutorial": str(reader.folder)},
        skipped={
            "apt-get install": "changes this machine",
            "python3.15 -m venv": "`make wheel` tests the installation",
            "kill $(jobs -p)": "the fixture cleans up",
        },
    )


@pytest.mark.interop("dig", "curl")
def test_moving_from_consul(reader: Reader) -> None:
    config = first("operate/migrating-from-consul.md")
    reader.type("python3 -m http.server 8080")
    reader.start("web1", "10.0.0.7", config)
    reader.start("web2", "10.0.0.8", config.partition("[plugins.dns")[0])
    reader.follow("operate/migrating-from-consul.md", skipped={})
    # After the switch, the same answers come from Consul's ports.
    _, after = (b.text for b in blocks("operate/migrating-from-consul.md") if b.language == "toml")
    path = reader.folder / "web1.toml"
    path.write_text(path.read_text().partition("[plugins.dns]")[0] + after)
    reader.type('kill -HUP "$(cat web1.pid)"')
    answers = first("operate/migrating-from-consul.md", "console")
    reader.see(answers.replace("7353", "8600").replace("7380", "8500"))


def test_configuration(reader: Reader) -> None:
    reader.follow("operate/configuration.md", skipped={})


def test_members_tags_and_events(reader: Reader) -> None:
    handler = first("concepts/members.md")
    reader.start("web1", "10.0.0.7", f'{handler}tags = {{ role = "web" }}\n')
    reader.start("db1", "10.0.0.8", f'{handler}tags = {{ role = "db" }}\n')
    reader.follow("concepts/members.md", skipped={}, before="## Leaving")
    reader.type("serfctl leave -rpc-addr 10.0.0.8:7373")
    reader.follow("concepts/members.md", skipped={}, after="## Leaving")


def test_joining(reader: Reader) -> None:
    reader.follow("concepts/joining.md", skipped={})


def test_a_deploy_on_every_host_reaches_one_that_restarts(reader: Reader) -> None:
    [config] = (it.text for it in blocks("guides/sending-events.md") if "serfd-deploy" in it.text)
    config = config.replace("/usr/local/bin/serfd-deploy", f"sh {DOCS}/examples/deploy.sh")
    for name, address in ("web1", "10.0.0.7"), ("web2", "10.0.0.8"):
        reader.start(name, address, config)
    reader.type("kill -9 $(cat web2.pid); serfctl event deploy v2")
    reader.see("$ cat deploys.log\nweb1 deployed v2\n")
    reader.type("serfd --config web2.toml")
    reader.see("$ cat deploys.log\nweb1 deployed v2\nweb2 deployed v2\n")


def test_coalescing(reader: Reader) -> None:
    opened = 'event_handlers = ["user:open=cat >> $SERF_SELF_NAME.opened"]\n'
    reader.start("web1", "10.0.0.7", opened)
    reader.start("db1", "10.0.0.8", opened)
    [burst] = (it.text for it in blocks("guides/sending-events.md") if "-coalesce" in it.text)
    reader.type(burst)
    reader.see("$ grep -x '[ab]' db1.opened\nb\n")


def test_versions_and_rollback(reader: Reader) -> None:
    page = "guides/deploys.md"
    reader.env |= {"USER": "ada", "SUDO_USER": ""}
    (reader.folder / ".serfd-secret").write_text(f"{SECRET}\n")
    _, job, *options = (block.text for block in blocks(page) if block.language == "toml")
    job = job.replace('unit = "deploy@{version}.service"', 'command = ["true", "{version}"]')
    job = job.replace('run_as = "root"', "")
    job += "".join(options) + 'drain_delay = "0s"\n'
    job = job.replace('"5s"', '"0s"').replace('"1m"', '"1s"')
    reader.start("host1", "10.0.0.1", RUNNER + job)
    for number in (2, 3):
        reader.start(f"host{number}", f"10.0.0.{number}", f"{RUNNER}{job}[services.web]\n")
    reader.see("$ serfctl services -healthy web | wc -l\n2\n")
    reader.type("serfctl run -secret-file ~/.serfd-secret deploy version=1.2")
    here = {
        "ada on host1": f"ada on {socket.gethostname()}",
        "serfctl deploys\n": "serfctl deploys | sed 's/....-..-.. ..:..:../DATE/'\n",
        "2026-03-09 10:41:07": "DATE",
    }
    reader.follow(page, here=here, skipped={}, after="## Versions")
    reader.see("$ serfctl deploys | grep -c 'host[23]  1.3 '\n2\n")  # host3 has caught up


def test_when_a_handler_fails(reader: Reader) -> None:
    reader.start("web1", "10.0.0.7", first("guides/failures.md"))
    reader.follow("guides/failures.md", skipped={})


def test_once_per_cluster(reader: Reader) -> None:
    for number in (1, 2, 3):
        reader.start(f"web{number}", f"10.0.0.{number + 6}", first("concepts/once.md"))
    reader.see("$ serfctl members -status alive | wc -l\n3\n")
    reader.follow("concepts/once.md", skipped={})


def test_a_host_follows_the_latest_version_after_a_reboot_and_a_failure(reader: Reader) -> None:
    folder = reader.folder
    installer = folder / "install-certificate"
    installer.write_text("#!/bin/sh\ntest ! -e is-down\n")
    installer.chmod(0o755)
    reader.env["PATH"] += f":{folder}"
    options = {
        "ca": "--bind 127.0.0.7",
        "web1": "--bind 127.0.0.8 --rpc-addr 127.0.0.8:7373 --join 127.0.0.7",
    }

    def start(name: str) -> None:
        (folder / f"{name}.d").mkdir(exist_ok=True)
        (folder / f"{name}.d/state.toml").write_text(f'state_dir = "{folder / name}"\n')
        command = f"serfd --config-dir {name}.d --node {name} {options[name]}"
        reader.type(f"{command} & echo $! > {name}.pid; wait $!")

    start("ca")
    start("web1")
    on_web1 = {"/usr/local/bin": str(folder), "/etc/serfd": "web1.d"}
    on_web1["serfctl reload"] = "serfctl reload -rpc-addr 127.0.0.8:7373"
    reader.follow("guides/latest-version.md", here=on_web1, skipped={}, before="## Publish")
    on_ca = {"/etc/serfd": "ca.d", "/var/lib/serfd/": ""}
    reader.follow("guides/latest-version.md", here=on_ca, skipped={}, after="## Publish")

    # Without this file, serfd treats its start like one after a reboot.
    reader.type("kill -9 $(cat web1.pid); rm web1/last-run.json; touch is-down")
    reader.type("sed -i s/5F3A/6B/ ca.d/cert-serial.toml; serfctl reload")
    start("web1")
    reader.see("$ serfctl status -all | grep -c '^Warning: *web1: .*cert'\n1\n")
    reader.type("rm is-down")
    reader.see("$ cat web1.serial\n6B\n")


def test_maintenance(reader: Reader) -> None:
    reader.type("python3 -m http.server 8080")
    reader.start("web1", "10.0.0.7", first("concepts/services.md"))
    skipped = {"serfctl maint -enable -wait -until-gone": "needs an engine: plugins/containers"}
    reader.follow("operate/maintenance.md", skipped=skipped, after="## Maintenance\n")


def test_taking_out_and_removing_hosts(reader: Reader) -> None:
    for number in (1, 2, 3):
        reader.start(f"web{number}", f"10.0.0.{number + 6}", 'profile = "local"\n')
    reader.type("kill -9 $(cat web3.pid)")
    reader.see("$ serfctl members -status failed | cut -c -4\nweb3\n")
    on_web2 = "SERF_RPC_ADDR=10.0.0.8:7373 serfctl"
    here = {"serfctl maint": f"{on_web2} maint", "serfctl leave": f"{on_web2} leave"}
    reader.follow("operate/maintenance.md", here=here, skipped={}, before="## Maintenance\n")
    reader.follow(
        "operate/hosts.md",
        here=here | {"systemctl": ":", "/var/lib/serfd": "web2"},
        skipped=dict.fromkeys(
            (
                "[Unit]",
                "systemctl enable --now serfd-retire",
                "systemctl stop serfd-retire",
                "serfctl owner -move",
            ),
            "systemd/test_changing_hosts.py",
        ),
    )
    reader.see("$ serfctl members | awk '{print $1, $3}' | sort\nweb1 alive\nweb2 left\n")


def test_encryption(reader: Reader) -> None:
    reader.env["OLD"] = key = "AAECAwQFBgcICQoLDA0ODw=="
    reader.start("web1", "10.0.0.7", f'encrypt_key = "{key}"\n')
    reader.start("web2", "10.0.0.8", f'encrypt_key = "{key}"\n')
    reader.follow("operate/encryption.md", skipped={})
    reader.type('serfctl keys -list | grep "\\[2/2\\]" && ! serfctl keys -list | grep -F "$OLD"')


@pytest.mark.interop("dig")
def test_dns(reader: Reader) -> None:
    tags = '[tags]\nrole = "web"\nport = "8080"\n'
    reader.start("web1", "10.0.0.7", tags + first("plugins/dns.md"))
    reader.start("web2", "10.0.0.8", tags)
    reader.follow("plugins/dns.md", skipped={})


@pytest.mark.interop("curl")
def test_http(reader: Reader) -> None:
    web = 'tags = { role = "web" }\n'
    reader.start("web1", "10.0.0.7", web + first("plugins/http.md") + TOKENS)
    reader.start("web2", "10.0.0.8", f'{web}event_handlers = ["query:load=printf 0.5"]\n')
    reader.start("db1", "10.0.0.9", 'tags = { role = "db" }\n')
    reader.follow(
        "plugins/http.md",
        skipped={
            "ssh -N": "needs a laptop; plugins/http/test_access.py has the name `localhost`",
            "$ curl '127.0.0.1:7380/v1/members?status=alive&near=": "distances decide the order",
            "$ curl '127.0.0.1:7380/v1/members?tag=role:web&fields=name&index": "waits 5 minutes",
            "$ curl -N 127.0.0.1:7380/v1/events": "does not end: plugins/http/test_events.py",
        },
    )


@pytest.mark.interop("curl")
def test_health(reader: Reader) -> None:
    # Whatever this machine's disk holds, it passes.
    checks = first("plugins/health.md").replace("-lt 90", "-lt 101")
    reader.type("python3 -m http.server 8080")
    tags = 'tags = { role = "web" }\n'
    reader.start("web1", "10.0.0.7", f"{tags}{checks}{OFTEN}[plugins.http]{TOKENS}")
    report = (
        'curl --fail -X PUT -H "Authorization: Bearer $TOKEN" -H "Content-Type: application/json"'
    )
    reader.type(f"{report} -d '{{}}' http://127.0.0.1:7380/v1/health/app")
    reader.follow(
        "plugins/health.md",
        here={"503 Service Unavailable": "404 File not found"},
        skipped={},
    )


@pytest.mark.interop("curl")
def test_runner(reader: Reader) -> None:
    deploy = reader.folder / "deploy"
    deploy.write_text('#!/bin/sh\necho "installing $1"\necho done\n')
    deploy.chmod(0o755)
    config = RUNNER + first("plugins/runner.md").replace("/usr/local/bin/deploy", str(deploy))
    (reader.folder / "secret").write_text(f"{SECRET}\n")
    (reader.folder / "request.py").write_text(first("plugins/runner.md", "python"))
    reader.start("web1", "10.0.0.7", f"{config}[plugins.http]{TOKENS}")
    reader.start("web2", "10.0.0.8", f'tags = {{ rack = "b" }}\n{config}')
    reader.follow("plugins/runner.md", skipped={})


def test_from_an_alert_to_the_repair(reader: Reader) -> None:
    reader.env |= {"USER": "ada", "SUDO_USER": ""}
    (reader.folder / ".serfd-secret").write_text(f"{SECRET}\n")
    (reader.folder / "web2.broken").touch()
    [shop] = (it.text for it in blocks("guides/alerts.md") if "[services.shop]" in it.text)
    for number in (1, 2, 3):
        broken = reader.folder / f"web{number}.broken"
        check = f"test ! -e {broken} || (echo 503 no free database connection; exit 2)"
        config = shop.replace("/usr/local/bin/check-shop", check)
        config = config.replace('"systemctl", "restart", "shop"', f'"rm", "-f", "{broken}"')
        reader.start(f"web{number}", f"10.0.0.{number + 6}", config + RUNNER)
    reader.follow("guides/alerts.md", skipped={}, after="## From an alert")


def test_script(reader: Reader) -> None:
    reader.follow("plugins/script.md", skipped={})


def test_owner(reader: Reader) -> None:
    config = first("plugins/owner.md").replace('unit = "backup.timer"', 'gained = ["true"]')
    reader.start("db2", "10.0.0.8", f'tags = {{ role = "db" }}\n{config}settle = "100ms"\n')
    reader.follow("plugins/owner.md", skipped={})


@pytest.mark.interop("ansible")
def test_ansible(reader: Reader) -> None:
    reader.env |= {
        "ANSIBLE_TRANSPORT": "local",  # instead of SSH
        "ANSIBLE_PYTHON_INTERPRETER": sys.executable,
        "ANSIBLE_REMOTE_TEMP": str(reader.folder),
        "ANSIBLE_HOST_PATTERN_MISMATCH": "error",
        "LC_ALL": "C.UTF-8",
    }
    script = reader.folder / "serf.sh"
    script.write_text(first("guides/ansible.md", "sh"))
    script.chmod(0o755)
    reader.start("web1", "10.0.0.7", 'tags = { role = "web" }\n')
    reader.follow("guides/ansible.md", here={'"$@"': "--list"}, skipped={})


def test_hosts_of_init_rejoin_after_a_key_rotation_and_a_crash(reader: Reader) -> None:
    def start(name: str, address: str) -> None:
        options = f"-config-dir {name} -node {name} -bind {address} -rpc-addr unix:$PWD/{name}.sock"
        reader.type(f"echo $$ >{name}.pid; exec \\\nserfd {options}")

    for command in ("link add v0 up type veth", "addr add 10.0.0.7/24 dev v0"):
        reader.host.ip(command)
    reader.type("serfctl init -dir a")
    reader.type("serfctl init -dir b -join 10.0.0.7:7946 -key-file a/cluster.key")
    reader.host.ip("addr add 10.0.0.8/24 dev v0")
    reader.env["SERF_RPC_ADDR"] = f"unix:{reader.folder}/a.sock"
    start("a", "10.0.0.7")
    start("b", "10.0.0.8")
    both_alive = "$ serfctl members | grep -c alive\n2\n"
    reader.see(both_alive)
    reader.env["OLD"] = (reader.folder / "a/cluster.key").read_text()
    reader.type(first("operate/encryption.md", "sh"))
    reader.see("$ grep -cm1 10.0.0.8 a/state/a.snapshot\n1\n")
    reader.type("kill -9 $(cat a.pid)")
    start("a", "10.0.0.7")
    reader.see(both_alive)


def test_writing_plugins(reader: Reader) -> None:
    for command in ("link add v0 up type veth", "addr add 10.0.0.7/24 dev v0"):
        reader.host.ip(command)
    reader.type("serfctl init -dir etc")
    reader.env["SERF_RPC_ADDR"] = f"unix:{reader.folder}/a.sock"
    reader.type("serfd --config-dir etc --bind 10.0.0.7 --rpc-addr $SERF_RPC_ADDR")
    here = {"/etc/serfd": "etc", "serfctl reload": "serfctl reload 2>&1"}
    here["/tmp/try"] = str(reader.folder)
    reader.env["COLUMNS"] = "80"  # pytest fills its line of progress
    reader.follow("guides/plugins.md", here=here, skipped={})
    reader.see("$ serfctl plugins | awk '/^[a-z]+  +running/ {print $1}'\njournal\n")
