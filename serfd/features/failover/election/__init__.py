"""Works out from the member list who votes on a key, and which candidate goes first.

`owners` is the way in. It creates the leases, and connects the other modules:

    rules             its settings
    voter_index       which members have the tags, and in which state they are
    newcomers         which of them have not settled yet
    rendezvous        their order by `prefer` and by a hash of the key
    candidates        combines these four into the voters and the order for one key
    lease_view        adds what only this node knows about itself
    elected_keys      lists the keys that have no lease for `serfctl owner` and for drains
    resource_tags     sets `own-KEY` and `unfit-KEY` as far as there is room
    change_listeners  calls the plugin's `on_change` functions

Words, besides those of `serfd.features.failover`:

    declared     a key for which a function of `on_change` asks `mine`. With a quorum, it gets a
                 lease behind the scenes.
    sticky       an owner keeps its key when a better candidate returns, and has the tag `own-KEY`
    booting      a node that has started after a shutdown, and whose checks have not all passed yet
    reservation  keeps the old leases in use during a reload, so that no other member takes them
"""
