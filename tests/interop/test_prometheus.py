"""A real Prometheus scrapes the plugin `metrics`, and the documented alerts work."""

import json
import os
import re
import subprocess
import time
import tomllib
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.end_to_end.processes import LIMIT, LOCAL, Agents, free_port, run, until, until_is
from tests.interop.http_requests import get
from tests.programs import require

pytestmark = pytest.mark.interop("prometheus", "promtool")

PAGE = (Path(__file__).parents[2] / "docs/plugins/metrics.md").read_text()
SETTINGS = tomllib.loads("".join(re.findall(r"^```toml\n(.*?)^```$", PAGE, re.DOTALL | re.M)))
TARGETS = SETTINGS["plugins"]["prometheus_sd"]
STRANGE = 'a"b\\c{d}'


def block(title: str) -> str:
    """Return the YAML block of the page that starts with this comment."""
    found = re.search(rf"^```yaml\n(# {title}\n.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    assert found is not None
    return found[1]


@contextmanager
def prometheus(folder: Path, rules: str = "") -> Iterator[str]:
    """Run Prometheus with the page's configuration and the folder's targets; yields its address."""
    config = folder / "prometheus.yml"
    scrape = block("prometheus.yml").replace(TARGETS["target"], f"{folder}/targets.json")
    (folder / "rules.yml").write_text(rules)
    intervals = "global: {scrape_interval: 500ms, evaluation_interval: 500ms}"
    config.write_text(f"{intervals}\nrule_files: [rules.yml]\n{scrape}")
    address = f"127.0.0.1:{free_port()}"
    argv = [
        require("prometheus"), f"--config.file={config}", f"--storage.tsdb.path={folder}/data",
        f"--web.listen-address={address}",
    ]  # fmt: skip
    log = folder / "prometheus.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            argv, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=folder,
            env={**os.environ, "GOMAXPROCS": "1"},
        )  # fmt: skip
    try:
        yield f"http://{address}"
    finally:
        process.kill()
        process.wait(LIMIT)
        print(log.read_text()[-3000:])


def query(address: str, expression: str) -> dict[str, float]:
    """Return values by their labels, joined, without the labels that every target has."""
    status, body = get(f"{address}/api/v1/query?" + urllib.parse.urlencode({"query": expression}))
    if status != 200:
        return {}
    found: dict[str, float] = {}
    for result in json.loads(body)["data"]["result"]:
        labels = {k: v for k, v in result["metric"].items() if k not in ("instance", "job")}
        labels.pop("__name__", None)
        found[", ".join(labels.values())] = float(result["value"][1])
    return found


def test_prometheus_scrapes_a_cluster_in_which_a_member_fails(
    agents: Agents, tmp_path: Path
) -> None:
    port = free_port()
    targets = TARGETS | {"target": f"{tmp_path}/targets.json", "port": port}
    served = {"plugins": {"metrics": {"listen": f"127.0.0.1:{port}"}, "prometheus_sd": targets}}
    first = agents.start("serfd", "first", LOCAL, config=served)
    other = agents.start("serfd", "other", LOCAL)
    other.join(first)
    until_is("members", lambda: first.statuses(), {"first": "alive", "other": "alive"})
    with first.client() as client:
        client.event(STRANGE)
    base = f"http://127.0.0.1:{port}"
    assert get(f"{base}/health")[0] == 200
    assert get(f"{base}/ready")[0] == 200

    # Prometheus's own rules find nothing to complain about.
    status, body = get(f"{base}/metrics")
    assert status == 200
    checked = subprocess.run(
        [require("promtool"), "check", "metrics"], input=body, capture_output=True, text=True
    )
    assert (checked.returncode, checked.stdout + checked.stderr) == (0, "")

    with prometheus(tmp_path) as address:

        def members() -> dict[str, float]:
            return query(address, "serfd_members")

        until_is("members in Prometheus", members,
                 {"alive": 2.0, "leaving": 0, "left": 0, "failed": 0})  # fmt: skip
        assert query(address, "serfd_isolated") == {"": 0}
        assert query(address, "serfd_events_by_name_total") == {STRANGE: 1}
        assert query(address, "serfd_plugin_state") == {
            "metrics, running": 1,
            "prometheus_sd, running": 1,
        }
        received = query(address, "histogram_quantile(1, serfd_msgs_received_bytes_bucket)")
        assert received[""] > 0
        other.kill()
        until_is("members in Prometheus", members,
                 {"alive": 1.0, "leaving": 0, "left": 0, "failed": 1})  # fmt: skip
        # The only other member is gone.
        until_is("isolated in Prometheus", lambda: query(address, "serfd_isolated"), {"": 1.0})
        status, body = get(f"{base}/ready")
        assert status == 503
        assert "isolated" in json.loads(body)["reason"]


@pytest.mark.long
def test_the_alert_on_up_fires_for_a_dead_host(agents: Agents, tmp_path: Path) -> None:
    port = free_port()
    file = tmp_path / "targets.json"
    hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
    started = []
    for number, host in enumerate(hosts, 1):
        plugins = {"metrics": {"listen": f"{host}:{port}"}}
        if not started:
            plugins["prometheus_sd"] = TARGETS | {"target": str(file), "port": port}
        joins = [f"-join={each.bind}" for each in started[:1]]
        config = {"plugins": plugins}
        started.append(agents.start("serfd", f"n{number}", LOCAL, *joins, config=config, host=host))

    with prometheus(tmp_path, block("rules.yml").replace("for: 5m", "for: 0s")) as address:
        until_is("the hosts that are up", lambda: query(address, "sum(up)"), {"": 3})
        started[2].kill()
        until("the file tells of the failure", lambda: '"failed"' in file.read_text())
        failed_at = time.time()
        # Prometheus applies a changed file within 5 s, and would then mark a dropped target stale.
        later = f'timestamp(up{{instance="{hosts[2]}:{port}"}} == 0) > bool {failed_at + 15}'
        until_is("a later scrape", lambda: query(address, later), {"": 1})
        firing = f'ALERTS{{alertname="SerfdDown",instance="{hosts[2]}:{port}"}}'
        assert query(address, firing) == {"SerfdDown, firing": 1}


def test_a_failed_member_stays_a_target_unlike_one_in_maintenance(
    serf_cluster, tmp_path: Path
) -> None:
    file = tmp_path / "targets.json"
    cluster = serf_cluster(4)
    cluster.load("prometheus_sd", **TARGETS | {"target": file})
    cluster.fail("n2")
    cluster.update_tags("n3", health="maint")
    port = SETTINGS["plugins"]["metrics"]["listen"].rpartition(":")[2]
    ports = [group["targets"][0].rpartition(":")[2] for group in json.loads(file.read_text())]
    assert ports == [port] * 3


def test_a_port_in_use_is_logged_and_tried_again(agents: Agents, tmp_path: Path) -> None:
    port = free_port()
    served = {"plugins": {"metrics": {"listen": f"127.0.0.1:{port}"}}}
    first = agents.start("serfd", "first", LOCAL, config=served)
    second = agents.start("serfd", "second", LOCAL, config=served)
    second.wait_for_log(
        f"cannot listen on 127.0.0.1:{port} (TCP, [plugins.metrics]): Address already in use"
    )
    assert second.stats()["plugins"]["metrics"].startswith("failing")

    def name() -> str:
        status, body = get(f"http://127.0.0.1:{port}/health")
        return str(json.loads(body)["name"]) if status == 200 else ""

    assert name() == "first"
    first.kill()
    until_is("the agent that serves", name, "second")


def check_rules(tmp_path: Path, tests: str) -> subprocess.CompletedProcess[str]:
    (tmp_path / "rules.yml").write_text(block("rules.yml"))
    (tmp_path / "tests.yml").write_text(tests)
    return run(require("promtool"), "test", "rules", "tests.yml", cwd=tmp_path)


def test_promtool_accepts_the_configuration_and_the_rules_of_the_page(tmp_path: Path) -> None:
    printed = {}
    for name, kind in (("prometheus.yml", "config"), ("rules.yml", "rules")):
        (tmp_path / name).write_text(block(name))
        checked = run(require("promtool"), "check", kind, name, cwd=tmp_path)
        assert checked.returncode == 0, checked.stdout + checked.stderr
        printed[kind] = checked.stdout
    assert "4 rules found" in printed["rules"]


@pytest.mark.parametrize(
    ("alert", "series", "minutes", "summary"),
    [
        ("SerfdDown", 'up{job="serfd",instance="x"}', 5, "serfd on x does not answer"),
        ("SerfdIsolated", 'serfd_isolated{instance="x"}', 1, "x sees no other member"),
        ("SerfdMembersFailed", 'serfd_members{status="failed"}', 5, "1 members have failed"),
        (
            "SerfdPluginFailing",
            'serfd_plugin_state{plugin="web",state="failing",instance="x"}',
            5,
            "plugin web fails on x",
        ),
    ],
)
def test_an_alert_fires_when_it_should_and_not_before(tmp_path, alert, series, minutes, summary):
    labels = dict(re.findall(r'(\w+)="(\w+)"', series))
    kept = {} if "max by" in block("rules.yml").partition(alert)[2].partition("for:")[0] else labels
    values = "1x9 0x20" if series.startswith("up{") else "0x9 1x20"
    tests = {
        "rule_files": ["rules.yml"],
        "tests": [
            {
                "interval": "1m",
                # Healthy for ten minutes, then not.
                "input_series": [{"series": series, "values": values}],
                "alert_rule_test": [
                    {"eval_time": "9m", "alertname": alert, "exp_alerts": []},
                    {"eval_time": f"{9 + minutes}m", "alertname": alert, "exp_alerts": []},
                    {
                        "eval_time": f"{10 + minutes}m",
                        "alertname": alert,
                        "exp_alerts": [
                            {"exp_labels": kept, "exp_annotations": {"summary": summary}}
                        ],
                    },
                ],
            }
        ],
    }
    done = check_rules(tmp_path, json.dumps(tests))
    assert done.returncode == 0, done.stdout + done.stderr
