"""Says when a configured resource, such as one of `owner` or `vip`, should run on this node.

`owned_resource` stands between the resource's lease and its holders, and uses most of the others:

    settings        what a plugin's table may say about a resource
    owned_things    releases and reloads all resources of a plugin
    groups          lets the resources of a group start and stop in order
    scores          compares the candidates by `rank` before a start
    fitness         judges the node by `requires` and `give_up_after`
    supervision     runs `check` on the holder, and repeats the start if that keeps failing
    unit_watch      turns what systemd shows about a held unit into a state
    unit_signals    opens `unit_bus` when a plugin holds a unit
    unit_bus        receives systemd's signals on the system bus
    unit_runs       tells from those signals whether a run has crashed
    restarts        carries out `wait_for_restart`
    splits          says when `gained` must be repeated

Words, besides those of `serfd.features.failover`:

    gained, lost  the operator's programs that start and stop a resource
    step          one pass of a group over its resources, which decides what should run now
    turn          the time for which a holder keeps trying to start, before it gives up
    test          one run of `check` and one *look* at the unit, with `systemctl show`
    run           of a unit: from a start to its end
    attempt       a start of a unit that has not come up
"""
