"""The bytes by which members of different releases recognize a lease and compare its settings.

If a key changes, an old and a new member ask for different leases, and both hold. The expected
values are those that the last release sends; never update them.
"""

import pytest

from serfd.hooks import OwnedResource, Owners, ResourceSettings
from serfd.plugin_host.api.plugin_agent import PluginAgent

UNUSUAL = {
    "tags": {"zone": "é|a", "role": "db"},
    "quorum": "majority of 5",
    "prefer": ("n2", "n1"),
    "sticky": True,
    "settle": 5,
    "lease": 2,
    "allowance": 1,
    "witnesses": ("w2", "w1", "w2"),
}


def explicit(agent, **options):
    Owners(agent, **options).lease("db", lambda: None, start_max=7)


def declared(agent, **options):
    owners = Owners(agent, **options)
    owners.on_change(lambda: owners.mine(b"db\xff"))


def resource(agent, name="db", **options):
    OwnedResource(agent, name, ResourceSettings(**options), lambda: None, start_max=30)


def group(agent, **options):
    resource(agent, **options)
    resource(agent, "address", follows="db")


CASES = {
    "defaults": (explicit, {}),
    "explicit": (explicit, UNUSUAL),
    "declared with defaults": (declared, {"quorum": 2}),
    "declared": (declared, UNUSUAL),
    "resource": (resource, UNUSUAL | {"rank": ("lag",), "wait_for_restart": 20}),
    "group": (group, {"quorum": 2}),
}
DIGESTS_BY_KEY = {
    "defaults": {"368e87cfebf34f24": "4f5353d94f5360a3f1e4fbd0a4160de74f5360a36f498aed"},
    "explicit": {"368e87cfebf34f24": "829f8377ddbe3cbca19ad84bd0ff0de757ec60a36f498aed"},
    "declared with defaults": {
        "f5a829c4af725302": "4f53dc434f5360a3f1e4fbd0a41626c94f5360a36f498aed"
    },
    "declared": {"915c22393a6fb27f": "829f8377ddbe3cbca19ad84bd0ff26c957ec60a36f498aed"},
    "resource": {"368e87cfebf34f24": "829f8377ddbe3cbca19ad84bd0ff26c957ec3cbc6f495853"},
    "group": {
        "368e87cfebf34f24": "4f53dc434f5360a3f1e4fbd0a41626c94f5360a36f498aed",
        "c9c113e955194ddc": "4f5353d94f5360a3f1e4fbd0a41626c94f5360a34dcb8aed",
    },
}


@pytest.mark.parametrize("case", CASES)
def test_a_lease_has_the_key_and_the_digest_of_earlier_releases(serf_cluster, monkeypatch, case):
    create, options = CASES[case]
    sent = {}

    def note_ballot(agent, voters, ballot):
        sent[ballot.key.hex()] = ballot.local_role.settings.hex()

    class Database:
        def __init__(self, agent):
            self.agent = agent

    monkeypatch.setattr(PluginAgent, "ask_votes", note_ballot)
    cluster = serf_cluster(1)
    cluster.update_tags("n1", role="db", zone="a")
    create(cluster.load(Database).agent, **options)
    cluster.run(1)
    assert sent == DIGESTS_BY_KEY[case]
