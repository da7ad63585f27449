"""Run with `pytest test_records.py`, beside records.py."""

from unittest.mock import patch

import records

from serfd.testing import SerfCluster


def test_the_records_follow_a_crash_during_an_outage_of_the_provider():
    with patch("records.replace_records") as provider, SerfCluster(3) as cluster:
        cluster.load(records.Plugin, on=cluster.names, url="", key="", name="www.example.com.")
        for number, member in enumerate(cluster.names, start=1):
            cluster.set_service(member, "web", address=f"192.0.2.{number}", port=80)
        provider.side_effect = OSError("the provider is down")
        with cluster.errors_allowed():
            cluster.fail("n3")
        provider.reset_mock(side_effect=True)
        cluster.run(30)
        provider.assert_called_once_with("", "", "www.example.com.", {"192.0.2.1", "192.0.2.2"})
